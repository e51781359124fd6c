//! Each read of a file, each program, each call of firewalld and each netlink request fails once: in `cnm repair`, the
//! watcher, `cnm upgrade` and the resolver. Nothing may open or disappear, and the next round must restore the host.

mod site;
mod slow;
