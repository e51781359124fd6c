//! A container that has ended without DEL, and returns under its id.

mod own;
