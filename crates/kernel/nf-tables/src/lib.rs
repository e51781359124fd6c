//! Reads and changes nftables. The crates that own the tables say which rules they have.

pub mod balancing;
pub mod definition;
pub mod modules;
pub mod private_table;
pub mod references;
pub mod socket;
#[cfg(test)]
mod testing;
#[expect(missing_docs, reason = "the items without a comment have their names from the kernel or from nft(8)")]
pub mod wire;
