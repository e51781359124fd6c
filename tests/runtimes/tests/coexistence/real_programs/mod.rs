//! Neighbours that need more time or other programs.

mod comparison;
mod docker;
mod firewalls;
mod kubernetes;
mod resolvers;
mod settings;
