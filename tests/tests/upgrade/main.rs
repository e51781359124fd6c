//! Containers that an earlier cnm release or the reference plugins have connected. cnm's plugins take them over without
//! interrupting their connections.

mod own;
