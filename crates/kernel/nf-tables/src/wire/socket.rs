//! The netlink socket through which cnm reads and changes the nftables ruleset. It looks up single objects, lists
//! (*dumps*) all objects of a kind, and commits transactions.
//!
//! The *generation* is a counter that the kernel increases with every transaction of any program. A transaction can
//! carry the generation at which cnm has read the ruleset. The kernel then refuses it with `ERESTART` if the ruleset
//! has changed since.

use std::sync::Arc;

use model::KernelError;
use model::errno::{EBUSY, EEXIST, EINVAL, ENOENT, ERANGE, ERESTART};
use netlink::{self, Attributes, Batch, Message, Refusal, flags, refused};
use system::trace::Trace;

use crate::socket::NetfilterSocket;
use crate::wire::attributes::*;
use crate::wire::cache::{self, Cache};
use crate::wire::message::{HEADER, MessageType, SUBSYSTEM, header};
use crate::wire::object::Table;
use crate::wire::read::{self, ListedChain, ListedRule};
use crate::wire::request::{Reply, Request, View};
use crate::wire::set::{Element, Set, SetType, StoredKey};
use crate::wire::step::Step;

const BATCH_BEGIN: u16 = 16;
const BATCH_END: u16 = 17;

/// The maximum number of requests in one netlink batch. The kernel replies to each request with its own datagrams, and
/// the replies to the whole batch must fit into the socket's receive buffer (about 200 KiB).
const MAX_REQUESTS: usize = 32;

/// The maximum number of attempts to list a set whose hash table the kernel is resizing.
const DUMP_TRIES: usize = 30;

/// The maximum number of attempts that [`Nft::transact`] makes while other programs keep changing the ruleset.
const TRIES: usize = 60;
/// The number of initial attempts in which [`Nft::transact`] sends the ruleset's generation along with the changes.
///
/// On a busy host, each of them can fail with `ERESTART`, so the later attempts omit the generation. They fail only on
/// a real conflict, with an error like `EEXIST`. Such a failure is slow, because the kernel first waits for an RCU
/// grace period.
const TRIES_WITH_GENERATION: usize = 40;
/// How many times [`Nft::transact`] retries after `ENOENT`, `EBUSY` or `EEXIST`, which a concurrent change may have
/// caused.
///
/// Once [`TRIES_WITH_GENERATION`] attempts have failed, this limit is lifted, and only [`TRIES`] applies.
const MAX_RACE_RETRIES: usize = 3;

/// What the kernel does with a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SendMode {
    Commit,
    /// The batch lacks its end message, so the kernel checks the steps and rolls them back.
    DryRun,
}

/// The kernel's reaction to a transaction.
enum Outcome {
    Acknowledged,
    NoReply,
    /// The kernel has refused a message of the batch. `index` is the position of the first refused message: 0 for the
    /// `BATCH_BEGIN` message, 1 for the first step, and so on.
    Refused {
        index: usize,
        refusal: Refusal,
    },
}

/// A socket for nf_tables.
#[derive(Debug)]
pub struct Nft {
    socket: NetfilterSocket,
    /// Whether dumps, such as a set's elements, may be answered from the [`cache`] instead of by the kernel.
    pub has_cache: bool,
}

impl Nft {
    /// Opens a socket in the calling thread's network namespace, and looks up the objects in `requests`. Returns the
    /// socket and the kernel's replies. Fails if the kernel has no nf_tables.
    pub fn open(requests: &[Request<'_>]) -> Result<(Self, View), KernelError> {
        let socket = NetfilterSocket::open().map_err(|error| KernelError::io("use nftables", &error))?;
        let mut nft = Self { socket, has_cache: false };
        match nft.ask(requests) {
            Err(error) if error.errno == EINVAL => {
                let message =
                    "this kernel has no nf_tables (CONFIG_NF_TABLES); run `modprobe nf_tables`, or boot another kernel";
                Err(KernelError::new("use nftables", error.errno, message))
            }
            result => result.map(|view| (nft, view)),
        }
    }

    /// Like [`Nft::open`], but returns `None` if this process cannot use nf_tables at all, for example because the
    /// kernel lacks it.
    pub fn open_if_available(requests: &[Request<'_>]) -> Result<Option<(Self, View)>, KernelError> {
        match Self::open(requests) {
            Err(error) if !error.is_temporary() => Ok(None),
            result => result.map(Some),
        }
    }

    /// Returns the generation of nf_tables.
    pub fn generation(&mut self) -> Result<u32, KernelError> {
        self.ask(&[]).map(|view| view.generation)
    }

    /// Looks up tables, chains and set elements. Returns one reply for each request, and the ruleset's generation. The
    /// requests are sent in netlink batches of at most `MAX_REQUESTS`.
    pub fn ask(&mut self, requests: &[Request<'_>]) -> Result<View, KernelError> {
        let (first, rest) = requests.split_at(requests.len().min(MAX_REQUESTS));
        let mut view = self.ask_once(first)?;
        for chunk in rest.chunks(MAX_REQUESTS) {
            view.replies.extend(self.ask_once(chunk)?.replies);
        }
        Ok(view)
    }

    fn ask_once(&mut self, requests: &[Request<'_>]) -> Result<View, KernelError> {
        let mut batch = self.socket.batch();
        let first_sequence = batch.message(MessageType::GetGeneration.number(), 0, &header(0, 0));
        requests.iter().for_each(|request| request.write(&mut batch));

        let mut view = View { generation: 0, replies: vec![Reply::Absent; requests.len()] };
        let read = |message: Message<'_>| match message.sequence.wrapping_sub(first_sequence) as usize {
            0 => view.generation = read::generation(&message),
            index => view.replies[index - 1] = requests[index - 1].read(&message),
        };
        let results = self.socket.exchange(&batch, read).map_err(|error| KernelError::io("ask nf_tables", &error))?;

        // Result 0 answers the query for the ruleset's generation. The other results answer `requests`; for them,
        // ENOENT and ERANGE only mean that the object is absent.
        for (index, result) in results.into_iter().enumerate() {
            match result {
                Ok(()) => {}
                Err(refusal) if index > 0 && matches!(refusal.errno, ENOENT | ERANGE) => {}
                Err(refusal) if index == 0 => return Err(refused("ask nf_tables for its generation", refusal)),
                Err(refusal) => return Err(refused(format!("look for {}", requests[index - 1]), refusal)),
            }
        }
        Ok(view)
    }

    /// Reads the ruleset and changes it, and starts again if another program has changed the ruleset in between.
    ///
    /// Each attempt calls `plan`, which reads the ruleset and returns two values:
    ///
    /// - The generation that it has read, or `None` if the changes are valid for any generation.
    /// - The changes to commit. If there are none, this function succeeds at once.
    ///
    /// `plan` should check which objects exist instead of provoking errors like `EEXIST`. Such an error takes the
    /// kernel 7 to 11 ms (an RCU grace period), whereas an outdated generation is refused at once.
    pub fn transact(
        &mut self,
        mut plan: impl FnMut(&mut Self) -> Result<(Option<u32>, Vec<Step>), KernelError>,
    ) -> Result<(), KernelError> {
        let mut last_result = Ok(());
        let mut races = 0;
        for attempt in 0..TRIES {
            let (generation, steps) = plan(self)?;
            if steps.is_empty() {
                return Ok(());
            }

            let generation = if attempt < TRIES_WITH_GENERATION { generation } else { None };
            match self.commit_once(generation, &steps) {
                Ok(()) => return Ok(()),
                Err(error) if error.errno == ERESTART => last_result = Err(error),
                Err(error) if !matches!(error.errno, ENOENT | EBUSY | EEXIST) => return Err(error),
                // Give up: `ENOENT`, `EBUSY` or `EEXIST` persists after several retries. The error is probably not
                // caused by a race with another program. These early attempts send the generation, so a race would
                // normally cause `ERESTART`.
                Err(error) if races == MAX_RACE_RETRIES && attempt < TRIES_WITH_GENERATION => return Err(error),
                Err(error) => {
                    races += 1;
                    last_result = Err(error);
                }
            }
        }
        last_result
    }

    /// Applies `steps` to the ruleset in one transaction: the kernel makes all of these changes or none.
    pub fn commit(&mut self, steps: &[Step]) -> Result<(), KernelError> {
        self.commit_once(None, steps)
    }

    /// Lets the kernel check the steps without applying them. Returns the index and errno of the first refused step.
    pub fn dry_run(&mut self, steps: &[Step]) -> Result<Option<(usize, i32)>, KernelError> {
        match self.send(None, steps, SendMode::DryRun)? {
            Outcome::Refused { index, refusal } if index > 0 => Ok(Some((index - 1, refusal.errno))),
            _ => Ok(None),
        }
    }

    /// Commits a transaction. Fails with `ERESTART` if the ruleset has changed since `generation`.
    fn commit_once(&mut self, generation: Option<u32>, steps: &[Step]) -> Result<(), KernelError> {
        match self.send(generation, steps, SendMode::Commit)? {
            Outcome::Acknowledged => Ok(()),
            Outcome::NoReply => Err(KernelError::other(
                "change nf_tables",
                "the kernel did not answer, so the firewall rules may be unchanged; try again",
            )),
            Outcome::Refused { index: 0, refusal } if refusal.errno == ERESTART => Err(KernelError::new(
                "change nf_tables",
                ERESTART,
                "another program keeps changing the rules; try again",
            )),
            Outcome::Refused { index, refusal } => {
                let step = index.checked_sub(1).and_then(|index| steps.get(index));
                let what = step.map_or_else(|| "commit the changes of nf_tables".into(), Step::describe);
                Err(refused(what, refusal))
            }
        }
    }

    /// Sends a transaction, and reads the kernel's acknowledgements and errors.
    fn send(&mut self, generation: Option<u32>, steps: &[Step], mode: SendMode) -> Result<Outcome, KernelError> {
        let mut batch = self.socket.batch();
        let first_sequence = batch.message(BATCH_BEGIN, 0, &header(0, SUBSYSTEM));
        if let Some(generation) = generation {
            batch.be32(NFNL_BATCH_GENID, generation);
        }
        steps.iter().for_each(|step| step.write(&mut batch));
        // Request the acknowledgement on the last step: kernels before 6.10 do not acknowledge a batch's begin and end.
        batch.add_flags(flags::ACK);
        if mode == SendMode::Commit {
            batch.message(BATCH_END, 0, &header(0, SUBSYSTEM));
        }

        let io = |error| KernelError::io("change nf_tables", &error);
        let trace = Trace::start();
        self.socket.send(&batch).map_err(io)?;
        trace.print(steps.iter().map(Step::describe));

        // If the kernel has refused several messages of the batch, keep the earliest refusal.
        let mut acknowledged = false;
        let mut refusal: Option<(usize, Refusal)> = None;
        let mut read = |message: Message<'_>| {
            let index = message.sequence.wrapping_sub(first_sequence) as usize;
            match netlink::acknowledgement(&message) {
                Some(Ok(())) if index < batch.count() => acknowledged = true,
                Some(Err(error))
                    if index < batch.count() && refusal.as_ref().is_none_or(|(earliest, _)| index < *earliest) =>
                {
                    refusal = Some((index, error));
                }
                Some(_) | None => {}
            }
            true
        };
        // The kernel processes the whole batch before send(2) returns, so all replies are already in the socket's
        // buffer. Read them without blocking.
        while self.socket.receive_now(&mut read).map_err(io)? {}
        Ok(match refusal {
            Some((index, refusal)) => Outcome::Refused { index, refusal },
            None if acknowledged => Outcome::Acknowledged,
            None => Outcome::NoReply,
        })
    }

    /// Returns all elements of the given sets, each once. A set that does not exist has none.
    pub fn elements(&mut self, sets: &[&'static Set]) -> Result<Vec<Element>, KernelError> {
        let mut elements = Vec::new();
        for set in sets {
            elements.extend_from_slice(&self.shared_elements(set)?);
        }
        Ok(elements)
    }

    /// Returns the elements of one set. If this process caches dumps (`has_cache`), the returned list is shared with
    /// the cache instead of being copied.
    pub fn shared_elements(&mut self, set: &'static Set) -> Result<Arc<[Element]>, KernelError> {
        self.list_cached(&cache::ELEMENTS, (set.table, set.name), |nft| nft.elements_of(set.name, set))
    }

    /// Reads the elements of the set called `name` from the kernel, and returns them as if they belonged to `set`.
    ///
    /// Normally `name` is `set.name`. Otherwise, both sets must have the same table.
    pub fn elements_of(&mut self, name: &str, set: &'static Set) -> Result<Vec<Element>, KernelError> {
        let what = || format!("set {name} of {}", set.table);

        // The kernel resizes a set's hash table in the background. If it does so during a dump, it lists some elements
        // twice and skips others, without reporting that. So repeat a dump that has duplicates.
        for _ in 0..DUMP_TRIES {
            let mut elements = self.list_elements(name, set, read::element, what)?;
            elements.sort_by(|a, b| a.key.cmp(&b.key));
            if elements.windows(2).all(|pair| pair[0].key != pair[1].key) {
                return Ok(elements);
            }
        }
        Err(KernelError::new(format!("list {}", what()), EBUSY, "the set kept changing during the listing; try again"))
    }

    /// Returns the sorted keys of a set with ranges. Unlike [`Nft::elements`], they show where each range ends.
    pub fn stored_keys(&mut self, set: &'static Set) -> Result<Arc<[StoredKey]>, KernelError> {
        self.list_cached(&cache::STORED_KEYS, (set.table, set.name), |nft| {
            let mut keys = nft.list_elements(set.name, set, read::stored_key, || set.to_string())?;
            keys.sort();
            Ok(keys)
        })
    }

    /// Returns a dynamic set's elements with their counters. Packets change these within one generation.
    pub fn counted_elements(&mut self, set: &'static Set) -> Result<Vec<read::CountedElement>, KernelError> {
        let mut counted = self.list_elements(set.name, set, read::counted_element, || set.to_string())?;
        counted.sort_by(|one, other| one.element.key.cmp(&other.element.key));
        counted.dedup_by(|one, other| one.element.key == other.element.key);
        Ok(counted)
    }

    /// Dumps the set called `name` in the table of `set`. `parse` parses the attributes of one element.
    fn list_elements<T>(
        &mut self,
        name: &str,
        set: &'static Set,
        parse: fn(&'static Set, Attributes<'_>) -> Option<T>,
        what: impl Fn() -> String,
    ) -> Result<Vec<T>, KernelError> {
        let each = |listed: &mut Vec<T>, message: Message<'_>| {
            listed.extend(read::element_list(&message).filter_map(|attributes| parse(set, attributes)));
        };
        let fill = |batch: &mut Batch| batch.text(NFTA_SET_ELEM_LIST_SET, name);
        self.list(MessageType::GetElement, Some(set.table), fill, each, what)
    }

    /// Returns the names and types of a table's sets. If the table does not exist, there are none.
    pub fn sets(&mut self, table: Table) -> Result<Vec<(String, SetType)>, KernelError> {
        let each = |listed: &mut Vec<_>, message: Message<'_>| listed.extend(read::set(&message));
        self.list(MessageType::GetSet, Some(table), |_| {}, each, || format!("the sets of {table}"))
    }

    /// Returns the names of the tables that have a flowtable.
    pub fn tables_with_flowtables(&mut self) -> Result<Vec<String>, KernelError> {
        let each = |listed: &mut Vec<String>, message: Message<'_>| {
            listed.extend(message.attributes(HEADER).find(NFTA_TABLE_NAME).map(netlink::read_text));
        };
        self.list(MessageType::GetFlowtable, None, |_| {}, each, || "the flowtables".into())
    }

    /// Returns the rules of a chain. If the chain does not exist, there are none.
    pub fn rules(&mut self, table: Table, chain: &str) -> Result<Vec<ListedRule>, KernelError> {
        self.list_rules(table, Some(chain), read::rule)
    }

    /// Like [`Nft::rules`], for a chain that all networks share. Uses the cache if this process has one.
    pub fn shared_rules(&mut self, table: Table, chain: &'static str) -> Result<Arc<[ListedRule]>, KernelError> {
        self.list_cached(&cache::RULES, (table, chain), |nft| nft.rules(table, chain))
    }

    /// Returns the rules of a chain, or of all chains of a table. `read` parses the attributes of a rule.
    pub fn list_rules<T>(
        &mut self,
        table: Table,
        chain: Option<&str>,
        mut read: impl FnMut(Attributes<'_>) -> Option<T>,
    ) -> Result<Vec<T>, KernelError> {
        let equals_name = |value: Option<&[u8]>, name: &str| {
            value.and_then(|value| value.strip_suffix(&[0])) == Some(name.as_bytes())
        };
        let each = |listed: &mut Vec<T>, message: Message<'_>| {
            let rule = message.attributes(HEADER);
            // Skip other chains' rules: kernels before 5.9 return them, too, when asked for a base chain's rules.
            if equals_name(rule.find(NFTA_RULE_TABLE), table.name)
                && chain.is_none_or(|chain| equals_name(rule.find(NFTA_RULE_CHAIN), chain))
            {
                listed.extend(read(rule));
            }
        };

        let fill = |batch: &mut Batch| {
            if let Some(chain) = chain {
                batch.text(NFTA_RULE_CHAIN, chain);
            }
        };
        let what =
            || chain.map_or_else(|| format!("the rules of {table}"), |chain| format!("chain {chain} of {table}"));
        self.list(MessageType::GetRule, Some(table), fill, each, what)
    }

    /// Returns all chains of a table, or of all tables.
    pub fn chains(&mut self, table: Option<Table>) -> Result<Arc<[ListedChain]>, KernelError> {
        let each = |listed: &mut Vec<ListedChain>, message: Message<'_>| {
            let is_wanted = |chain: &ListedChain| table.is_none_or(|table| chain.table == table.name);
            listed.extend(read::chain(&message).filter(is_wanted));
        };
        let what = || table.map_or_else(|| "the chains of nf_tables".into(), |table| format!("the chains of {table}"));
        self.list_cached(&cache::CHAINS, table, |nft| nft.list(MessageType::GetChain, table, |_| {}, each, what))
    }

    /// Returns the list that `cache` has for `key`. Calls `list` if there is none, or if this socket uses no cache.
    fn list_cached<K: PartialEq, T>(
        &mut self,
        cache: &Cache<K, T>,
        key: K,
        list: impl FnOnce(&mut Self) -> Result<Vec<T>, KernelError>,
    ) -> Result<Arc<[T]>, KernelError> {
        if !self.has_cache {
            return list(self).map(Arc::from);
        }
        cache.get(key, self.generation()?, || list(self))
    }

    /// Dumps objects. `fill` adds attributes to the request, `each` parses one reply, and `what` describes the objects
    /// for an error message.
    fn list<T>(
        &mut self,
        kind: MessageType,
        table: Option<Table>,
        fill: impl Fn(&mut Batch),
        each: impl FnMut(&mut Vec<T>, Message<'_>),
        what: impl Fn() -> String,
    ) -> Result<Vec<T>, KernelError> {
        let request = |batch: &mut Batch| {
            batch.message(kind.number(), flags::DUMP, &header(table.map_or(0, |table| table.family.number()), 0));
            if let Some(table) = table {
                batch.text(NFTA_TABLE_NAME, table.name);
            }
            fill(batch);
        };
        match self.socket.dump(request, each) {
            Err(refusal) if refusal.errno == ENOENT => Ok(Vec::new()),
            result => result.map_err(|refusal| refused(format!("list {}", what()), refusal)),
        }
    }
}

#[cfg(test)]
mod tests;
