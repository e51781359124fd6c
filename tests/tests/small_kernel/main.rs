//! A kernel that lacks modules. The test removes them from the kernel of the whole machine, so no other test may run
//! beside it.

mod vm;
