//! Neighbours that need more time or other programs.

mod comparison;
mod docker;
mod firewalls;
mod kubernetes;
mod mistakes;
mod released;
mod resolvers;
mod settings;
mod trace;
