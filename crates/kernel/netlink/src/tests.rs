//! Tests of encoding and decoding, and of a full receive buffer.

use nix::libc;
use nix::sys::socket::sockopt::RcvBuf;
use nix::sys::socket::{getsockopt, setsockopt};

use super::*;
use crate::message::{HEADER_LENGTH, NLMSG_ERROR};

#[test]
fn a_message_length_includes_padding_and_an_attribute_length_does_not() {
    let mut batch = Batch::new(7);
    assert_eq!(batch.message(16, flags::ACK, &[0; 16]), 7);
    batch.text(3, "lo");
    batch.nest(18, |inner| inner.u8(1, 9));
    batch.nest(19, |_| {});
    assert_eq!(batch.message(20, 0, &[]), 8);
    assert_eq!(batch.count(), 2);
    assert_eq!(read_u32(&batch.bytes), 16 + 16 + 8 + 12 + 4);
    assert_eq!(&batch.bytes[32..40], &[7, 0, 3, 0, b'l', b'o', 0, 0]);
    assert_eq!(&batch.bytes[40..52], &[12, 0, 18, 0x80, 5, 0, 1, 0, 9, 0, 0, 0]);
    assert_eq!(&batch.bytes[52..56], &[4, 0, 19, 0x80]);
    assert_eq!(batch.bytes.len(), 56 + 16);
}

#[test]
fn attributes_are_parsed_until_the_first_invalid_one() {
    let mut batch = Batch::new(7);
    batch.message(16, 0, &[]);
    batch.u32(5, 77);
    batch.nest(6, |inner| inner.text(1, "x"));
    let mut attributes = Attributes::inside(&batch.bytes[16..]);
    assert_eq!(attributes.find(5).map(read_u32), Some(77));
    attributes.next();
    let (kind, nested) = attributes.next().unwrap();
    assert_eq!((kind, Attributes::inside(nested).find(1).map(read_text)), (6, Some("x".into())));
    assert_eq!(attributes.next(), None);
    assert_eq!(Attributes::inside(&[200, 0, 1, 0, 9]).next(), None);
    assert_eq!(Attributes::inside(&[2, 0, 1, 0]).next(), None);
}

#[test]
fn an_error_has_the_errno_and_text_of_the_kernel() {
    let mut payload = (-17i32).to_ne_bytes().to_vec();
    payload.extend_from_slice(&[0; HEADER_LENGTH]);
    payload.extend_from_slice(&[9, 0, 1, 0, b't', b'a', b'k', b'e', 0, 0, 0, 0]);
    let message = |flags| Message { kind: NLMSG_ERROR, flags, sequence: 1, payload: &payload };
    let refused = |text: &str| Some(Err(Refusal { errno: 17, message: text.into() }));
    assert_eq!(acknowledgement(&message(flags::CAPPED | flags::ACK_TLVS)), refused("take"));
    assert_eq!(acknowledgement(&message(flags::CAPPED)), refused(""));
    let fine = Message { kind: NLMSG_ERROR, flags: 0, sequence: 1, payload: &[0; 4] };
    assert_eq!(acknowledgement(&fine), Some(Ok(())));
    let object = Message { kind: 16, flags: 0, sequence: 1, payload: &[] };
    assert_eq!(acknowledgement(&object), None);
}

/// `RTM_GETLINK` for the link with the index 1, which is `lo`.
fn request_lo(batch: &mut Batch) {
    let mut header = [0; 16];
    header[4..8].copy_from_slice(&1u32.to_ne_bytes());
    batch.message(18, 0, &header);
}

#[test]
fn lost_answers_are_an_error_and_the_next_request_works() {
    let mut netlink = Netlink::open(ROUTE).unwrap();
    setsockopt(netlink.socket(), RcvBuf, &4096).unwrap();
    let mut many = netlink.batch();
    (0..100).for_each(|_| request_lo(&mut many));
    let error = netlink.exchange(&many, |_| {}).unwrap_err();
    assert_eq!(error.raw_os_error(), Some(libc::ENOBUFS));
    let mut one = netlink.batch();
    request_lo(&mut one);
    assert_eq!(netlink.ask(&one, |message| Some(message.kind)).unwrap().unwrap(), Some(16));
    let error = netlink.receive(|_| true).unwrap_err();
    assert_eq!(error.to_string(), "the kernel did not answer");
}

#[test]
fn the_receive_buffer_does_not_depend_on_the_default_of_the_host() {
    let netlink = Netlink::open(ROUTE).unwrap();
    // The kernel's own default is 208 KiB. It doubles what a program sets, and unprivileged users may set 208 KiB.
    assert!(getsockopt(netlink.socket(), RcvBuf).unwrap() >= 400 << 10);
}
