//! All tests of `tap` are in `cnm_only`, because Debian 12 has no reference plugin.

mod crash;
mod smoke {
    mod real_root;
}
