//! XChaCha20-Poly1305 for the datagrams of `overlay-agent`, as two functions that are not generic.
//!
//! Generic code is compiled with the crate that uses it. So the development build can optimise the cipher here, without
//! optimising the agent. Otherwise, its simulation spends most of its time in the cipher.

#![forbid(unsafe_code)]

use chacha20poly1305::aead::{Aead, Payload};
use chacha20poly1305::{KeyInit, XChaCha20Poly1305};

/// Encrypts `text`, and appends a tag that also authenticates `associated`.
#[must_use]
pub fn encrypt(key: &[u8; 32], nonce: &[u8; 24], associated: &[u8], text: &[u8]) -> Vec<u8> {
    let sealed = XChaCha20Poly1305::new(key.into()).encrypt(nonce.into(), Payload { msg: text, aad: associated });
    sealed.expect("only messages of more than 256 GB are refused")
}

/// Decrypts the result of [`encrypt`]. `None` if it was changed, or any other argument differs.
#[must_use]
pub fn decrypt(key: &[u8; 32], nonce: &[u8; 24], associated: &[u8], sealed: &[u8]) -> Option<Vec<u8>> {
    XChaCha20Poly1305::new(key.into()).decrypt(nonce.into(), Payload { msg: sealed, aad: associated }).ok()
}
