//! Tests of the expressions that the builder produces.

use super::*;

#[test]
fn parts_of_a_key_are_loaded_into_consecutive_registers() {
    assert_eq!([0, 4, 12, 16, 20, 32].map(register), [1, 9, 11, 2, 13, 3]);
}

#[test]
fn a_prefix_is_compared_without_a_mask_if_that_is_faster() {
    let rule = |text: &str| Rule::default().daddr(text.parse().unwrap()).expressions;
    let equals = |bytes: &[u8]| Expression::Compare { operator: Operator::Equal, bytes: bytes.to_vec() };
    assert_eq!(rule("10.1.2.3/16")[3], equals(&[10, 1]));
    assert_eq!(rule("10.1.2.3/16").len(), 4);
    assert_eq!(rule("10.1.2.3/24")[4], equals(&[10, 1, 2, 0]));
    assert_eq!(rule("10.1.2.3/20")[3], Expression::Mask(vec![255, 255, 240, 0]));
    assert_eq!(rule("10.1.18.3/20")[4], equals(&[10, 1, 16, 0]));
    assert_eq!(rule("fd00::3/64")[3], equals(&[0xfd, 0, 0, 0, 0, 0, 0, 0]));
    assert_eq!(rule("0.0.0.0/0").len(), 2);
}

#[test]
fn the_word_of_an_address_is_the_one_that_tells_subnets_apart() {
    let rule = |text: &str| Rule::default().address_word(Selector::saddr(Family::V6), text.parse().unwrap());
    let word = |offset| Selector::Payload { base: NETWORK_HEADER, offset, length: 4 };
    assert_eq!(rule("fd00:7::/64"), Rule::default().is(word(8), [0xfd, 0, 0, 7]));
    let masked = Rule::default().compare_masked(word(12), vec![255, 255, 0, 0], Operator::Equal, vec![0, 9, 0, 0]);
    assert_eq!(rule("fd00:7:9::/48"), masked);
    assert_eq!(rule("::/0"), Rule::default());
}
