//! The tests that every driver and every chained plugin must pass. They run on the fake kernel and need no root.
//!
//! Each plugin has a module in this crate's `tests/drivers`, with two kinds of tests:
//!
//! - One kind compares what the plugin describes with files, see [`golden`].
//! - The other runs ADD, DEL, CHECK and GC on a [`TestHost`]. Calls of the kernel and of the IPAM plugin fail, the
//!   process is killed after a call, commands are repeated, and two processes run at the same time. After DEL or GC,
//!   the state must be as before ADD.
//!
//! The second kind needs a [`TestSetup`] with the plugin's type and configurations, and a macro that creates the tests:
//! [`test_driver!`] or [`test_chained_plugin!`]. `tests/drivers/dummy.rs` is a short example.
//!
//! [`test_tampers!`] tests that CHECK reports the changes of other programs, and that REPAIR undoes them. The changes
//! and helpers that several plugins share are in `tests/drivers/common`.
//!
//! The long tests are marked `#[ignore]`. This command runs all tests of one plugin:
//!
//! ```text
//! cargo test -p driver-tests -- --include-ignored dummy::
//! ```
//!
//! A failed test prints the configuration, the operation and the call that failed, then the lines of the state that are
//! missing (`-`) or left (`+`):
//!
//! ```text
//! v4: ADD, call 5: create address 10.1.0.2/24 on link 2 in the sandbox: the state differs
//!     + reservation 2 of one
//! ```

#![expect(clippy::unwrap_used, reason = "a panic shows the line where the test failed")]

mod case;
mod check;
mod fail_every_call;
mod failures;
mod gc;
pub mod golden;
mod interleave;
mod ipam;
mod kill_at_every_call;
mod plugin;
mod repair;
mod repeat;
mod request;
mod setup;
mod test_host;

pub use case::{Case, DUAL, FOREIGN_VETH, L2, V4, V6};
pub use check::{Tamper, check_reports_every_tamper};
pub use fail_every_call::{add_leaves_nothing_if_a_call_fails, del_can_be_repeated_if_a_call_fails};
pub use failures::Failures;
pub use gc::{gc_can_be_repeated_after_an_error_or_a_kill, gc_removes_only_invalid_attachments};
pub use interleave::{Operation, run_concurrently};
pub use kill_at_every_call::{
    nothing_is_left_after_a_killed_add, nothing_is_left_after_a_killed_del, nothing_is_left_after_a_lost_answer_to_add,
};
pub use plugin::{Call, TestedChainedPlugin, TestedDriver, TestedPlugin};
pub use repair::repair_restores_every_tamper;
pub use repeat::{add_can_be_repeated, add_can_be_repeated_with_another_configuration, del_can_be_repeated};
pub use request::{CONTAINER, attachment, context, request};
pub use setup::TestSetup;
pub use test_host::{DelInput, Outcome, TestHost, link_named, test_hosts};

/// Creates a `#[test]` for each listed function of this crate, with the function's name.
#[doc(hidden)]
#[macro_export]
macro_rules! tests {
    ($setup:ty: $($name:ident),+) => {
        $(
            #[test]
            fn $name() {
                $crate::$name::<$setup>();
            }
        )+
    };
}

/// Creates an ignored `#[test]` for each listed function of this crate, with the function's name. These functions
/// run thousands of cases.
#[doc(hidden)]
#[macro_export]
macro_rules! long_tests {
    ($setup:ty: $($name:ident),+) => {
        $(
            #[test]
            #[ignore = "thousands of cases: make test-more"]
            fn $name() {
                $crate::$name::<$setup>();
            }
        )+
    };
}

/// Creates a test for each pair of concurrent operations.
#[doc(hidden)]
#[macro_export]
macro_rules! concurrent_tests {
    ($setup:ty, $cases:expr; $($name:ident: $first:ident, $second:ident;)+) => {
        /// The two processes run in every order of their calls.
        mod slow {
            use super::*;

            $(
                #[test]
                #[ignore = "slow: make test-slow"]
                fn $name() {
                    $crate::run_concurrently::<$setup>($cases, [$crate::Operation::$first, $crate::Operation::$second]);
                }
            )+
        }
    };
}

/// Creates the tests that drivers and chained plugins have in common, and tests for the additional pairs of concurrent
/// operations in `$pairs`.
#[doc(hidden)]
#[macro_export]
macro_rules! common_tests {
    ($setup:ty, $concurrent:expr; $($pairs:tt)*) => {
        $crate::tests!($setup: gc_removes_only_invalid_attachments, del_can_be_repeated);
        $crate::long_tests!($setup: add_leaves_nothing_if_a_call_fails, del_can_be_repeated_if_a_call_fails,
            nothing_is_left_after_a_lost_answer_to_add, nothing_is_left_after_a_killed_add,
            nothing_is_left_after_a_killed_del, gc_can_be_repeated_after_an_error_or_a_kill);
        $crate::concurrent_tests!($setup, $concurrent; two_concurrent_adds_succeed: Add, Add;
            add_succeeds_during_the_last_del: Add, Del; two_concurrent_dels_leave_nothing: Del, Del;
            repair_succeeds_during_the_del_of_another_container: Repair, Del; $($pairs)*);
    };
}

/// Creates all tests of a driver. The tests with two processes take long, so they use only the cases listed as
/// `concurrent`.
#[macro_export]
macro_rules! test_driver {
    ($setup:ty, concurrent: $concurrent:expr) => {
        $crate::common_tests!($setup, $concurrent; add_succeeds_while_another_add_fails: Add, AddWithIpamError;
            the_last_del_succeeds_while_an_add_fails: Del, AddWithIpamError;);
    };
}

/// Creates all tests of a chained plugin. The tests with two processes take long, so they use only the cases listed as
/// `concurrent`.
#[macro_export]
macro_rules! test_chained_plugin {
    ($setup:ty, concurrent: $concurrent:expr) => {
        $crate::common_tests!($setup, $concurrent;);
        $crate::tests!($setup: add_can_be_repeated, add_can_be_repeated_with_another_configuration);
    };
}

/// Creates the tests of CHECK and REPAIR for a table of [`Tamper`]s. `permanent` names the changes that REPAIR cannot
/// undo.
#[macro_export]
macro_rules! test_tampers {
    ($tampers:expr, permanent: $permanent:expr) => {
        #[test]
        fn check_reports_changes_by_other_programs() {
            $crate::check_reports_every_tamper($tampers);
        }

        #[test]
        #[ignore = "thousands of cases: make test-more"]
        fn repair_undoes_changes_by_other_programs() {
            $crate::repair_restores_every_tamper($tampers, $permanent);
        }
    };
}
