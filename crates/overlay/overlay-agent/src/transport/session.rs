//! Detects replayed gossip datagrams, and reassembles messages that were split into several datagrams.
//!
//! The sender gives every datagram a sequence number. The replay window tracks which of the latest 128 numbers have
//! arrived, so that no datagram is accepted twice.

use super::datagram::Header;
use super::statistics::Rejection;

/// What this agent remembers about the datagrams from one remote agent process: which sequence numbers have arrived,
/// and the parts of an incomplete message.
#[derive(Debug, Default)]
pub(super) struct Session {
    /// The highest sequence number (`Header::counter`) that has arrived.
    highest: u64,
    /// The replay window as a bitmap: bit `n` is set if the datagram with the number `highest - n` has arrived.
    arrived: u128,
    /// The message whose parts are arriving.
    message: Option<PartialMessage>,
}

/// A message that was split into several datagrams, some of which have not arrived yet.
#[derive(Debug)]
struct PartialMessage {
    /// The sequence number of the datagram with the first part. The other parts have consecutive numbers.
    first: u64,
    parts: Vec<Option<Vec<u8>>>,
}

impl Session {
    /// Notes that the datagram with the sequence number `counter` has arrived. Fails if that number has arrived
    /// before. Also fails if the number is 128 or more below the highest one, because older numbers are not remembered.
    pub(super) fn accept(&mut self, counter: u64) -> Result<(), Rejection> {
        if counter > self.highest {
            let shift = u32::try_from(counter - self.highest).unwrap_or(u32::MAX);
            self.arrived = self.arrived.checked_shl(shift).unwrap_or(0) | 1;
            self.highest = counter;
            return Ok(());
        }

        let age = u32::try_from(self.highest - counter).unwrap_or(u32::MAX);
        let bit = 1_u128.checked_shl(age).ok_or(Rejection::Replayed)?;
        if self.arrived & bit != 0 {
            return Err(Rejection::Replayed);
        }
        self.arrived |= bit;
        Ok(())
    }

    /// Stores one datagram's `payload` as a part of its message. Returns the whole message once all parts have arrived.
    ///
    /// Only one message is reassembled at a time: a part of a newer message discards the incomplete one. That is safe,
    /// because chitchat on the sending host repeats lost updates later.
    pub(super) fn add(&mut self, header: &Header, payload: Vec<u8>) -> Result<Option<Vec<u8>>, Rejection> {
        let first = header.counter.checked_sub(u64::from(header.part)).ok_or(Rejection::Malformed)?;
        if header.part >= header.parts {
            return Err(Rejection::Malformed);
        }

        let message = match &mut self.message {
            Some(message) if message.first == first => message,
            Some(message) if message.first > first => return Ok(None),
            slot => slot.insert(PartialMessage { first, parts: vec![None; usize::from(header.parts)] }),
        };
        *message.parts.get_mut(usize::from(header.part)).ok_or(Rejection::Malformed)? = Some(payload);
        if message.parts.iter().any(Option::is_none) {
            return Ok(None);
        }
        Ok(self.message.take().map(|message| message.parts.into_iter().flatten().flatten().collect()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_number_is_accepted_once() {
        let mut session = Session::default();
        for counter in [5, 3, 4, 200, 100, 199, 201] {
            assert_eq!(session.accept(counter), Ok(()), "{counter}");
        }
        for counter in [5, 3, 4, 200, 100, 199, 201, 0] {
            assert_eq!(session.accept(counter), Err(Rejection::Replayed), "{counter}");
        }
        assert_eq!(session.accept(u64::MAX), Ok(()));
        assert_eq!(session.accept(202), Err(Rejection::Replayed), "too old to know whether it has arrived");
    }

    fn part(counter: u64, part: u8, parts: u8) -> Header {
        Header { from: 1, to: 2, counter, instance: 0, part, parts }
    }

    #[test]
    fn a_message_is_complete_when_all_its_parts_have_arrived_in_any_order() {
        let mut session = Session::default();
        assert_eq!(session.add(&part(12, 2, 3), vec![3]), Ok(None));
        assert_eq!(session.add(&part(10, 0, 3), vec![1]), Ok(None));
        assert_eq!(session.add(&part(11, 1, 3), vec![2]), Ok(Some(vec![1, 2, 3])));
    }

    #[test]
    fn parts_of_different_messages_are_not_mixed() {
        let mut session = Session::default();
        assert_eq!(session.add(&part(10, 0, 2), vec![1]), Ok(None));
        assert_eq!(session.add(&part(12, 0, 2), vec![3]), Ok(None));
        assert_eq!(session.add(&part(11, 1, 2), vec![2]), Ok(None), "the older message is given up");
        assert_eq!(session.add(&part(13, 1, 2), vec![4]), Ok(Some(vec![3, 4])));
    }

    #[test]
    fn impossible_parts_are_refused() {
        let mut session = Session::default();
        assert_eq!(session.add(&part(10, 2, 2), vec![]), Err(Rejection::Malformed));
        assert_eq!(session.add(&part(1, 2, 3), vec![]), Err(Rejection::Malformed));
        assert_eq!(session.add(&part(10, 0, 2), vec![]), Ok(None));
        assert_eq!(
            session.add(&part(13, 3, 4), vec![]),
            Err(Rejection::Malformed),
            "it belongs to a message of two parts"
        );
    }
}
