//! All tests of `tap` are in `own`, because Debian 12 has no reference plugin.

mod crash;
mod smoke {
    mod real_root;
}
