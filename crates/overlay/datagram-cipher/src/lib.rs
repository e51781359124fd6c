//! XChaCha20-Poly1305 for the datagrams of `overlay-agent`, as two functions that are not generic.
//!
//! This crate exists to speed up the agent's simulation tests, which would spend most of their time in an unoptimised
//! cipher. Optimising the library `chacha20poly1305` is not enough: its code is generic, and generic code is compiled
//! with the settings of the crate that instantiates it. So this small crate instantiates the cipher, and is optimised
//! even in the development build, while the agent stays unoptimised.

#![forbid(unsafe_code)]

use chacha20poly1305::aead::{Aead, Payload};
use chacha20poly1305::{KeyInit, XChaCha20Poly1305};

/// Encrypts `text`, and appends a tag that also authenticates `associated`.
#[must_use]
pub fn encrypt(key: &[u8; 32], nonce: &[u8; 24], associated: &[u8], text: &[u8]) -> Vec<u8> {
    let sealed = XChaCha20Poly1305::new(key.into()).encrypt(nonce.into(), Payload { msg: text, aad: associated });
    sealed.expect("only messages of more than 256 GB are refused")
}

/// Decrypts the result of [`encrypt`]. Returns `None` if `sealed` was modified, or if the key, the nonce or
/// `associated` is wrong.
#[must_use]
pub fn decrypt(key: &[u8; 32], nonce: &[u8; 24], associated: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
    XChaCha20Poly1305::new(key.into()).decrypt(nonce.into(), Payload { msg: sealed, aad: associated }).ok()
}
