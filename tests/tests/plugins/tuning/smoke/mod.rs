//! What `tuning` changes in a container.

mod attributes;
mod sysctls;
