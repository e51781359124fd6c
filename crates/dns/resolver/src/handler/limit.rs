//! Limits each client's concurrent queries and connections, so that one client cannot starve the others.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::rc::Rc;

/// Identifies a client of one of the resolver's sockets.
///
/// - A socket at a network's gateway address serves many containers. There, a client is identified by its source
///   address.
/// - A socket inside a sandbox serves only that sandbox. All its queries count as the same client, `None`, so that a
///   container cannot evade the limits by varying its source address.
pub(crate) type Client = Option<IpAddr>;

/// Counts each client's concurrent queries or connections, and limits them to `max`.
#[derive(Debug)]
pub(crate) struct Limit {
    max: usize,
    used: Rc<RefCell<BTreeMap<Client, usize>>>,
}

/// Counts one running query or open connection against a client's [`Limit`], until it is dropped.
#[derive(Debug)]
pub(crate) struct Permit {
    client: Client,
    used: Rc<RefCell<BTreeMap<Client, usize>>>,
}

impl Limit {
    pub(crate) fn new(max: usize) -> Self {
        Self { max, used: Rc::default() }
    }

    /// Whether no permit exists.
    pub(crate) fn is_unused(&self) -> bool {
        self.used.borrow().is_empty()
    }

    /// Takes a permit. `None` if the client has reached the limit.
    pub(crate) fn acquire(&self, client: Client) -> Option<Permit> {
        let mut used = self.used.borrow_mut();
        let count = used.entry(client).or_default();
        if *count >= self.max {
            return None;
        }
        *count += 1;
        Some(Permit { client, used: Rc::clone(&self.used) })
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut used = self.used.borrow_mut();
        match used.get_mut(&self.client) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(used.remove(&self.client)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_client_has_its_own_limit_and_leaves_nothing() {
        let limit = Limit::new(2);
        let [busy, calm] = [2, 3].map(|last| Some(IpAddr::from([10, 1, 0, last])));
        let mut permits: Vec<Permit> = (0..5).filter_map(|_| limit.acquire(busy)).collect();
        assert_eq!(permits.len(), 2);
        assert!(limit.acquire(calm).is_some());

        permits.pop();
        assert!(limit.acquire(busy).is_some());
        permits.clear();
        assert!(limit.used.borrow().is_empty());
    }
}
