//! Containers that other plugins have connected: a released version of ours, and the reference plugins. cnm's plugins
//! take them over while their connections go on.

mod own;
