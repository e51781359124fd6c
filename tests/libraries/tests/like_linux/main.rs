//! Compares the fake kernel with the real one: random requests go to both, and after each one the answers and the state
//! must be equal. Needs root, because each case creates network namespaces.
mod macvlans;
mod namespaces;
mod requests;
mod shaping;
mod state;
mod tunnels;
mod vm;

use fake_kernel::FakeKernel;
use model::{Change, Kernel, Netns, Route, RoutingRule};
use proptest::prelude::*;
use proptest::test_runner::{Config, TestCaseError, TestRunner};

use namespaces::Namespaces;
use requests::Request;

/// Sends one request to both kernels, and compares the answers and the state.
fn step(namespaces: &Namespaces, memory: &mut FakeKernel, request: &Request) -> Result<(), String> {
    let (theirs, ours) = (request.send(&mut namespaces.linux()), request.send(memory));
    let alike = match (&theirs, &ours) {
        (Ok(()), Ok(())) => true,
        (Err(theirs), Err(ours)) => theirs.errno == ours.errno,
        (Ok(()), Err(_)) | (Err(_), Ok(())) => false,
    };
    if !alike {
        return Err(format!("{request:?}\n  Linux  {theirs:?}\n  memory {ours:?}"));
    }
    state::compare(&mut namespaces.linux(), memory)
        .map_err(|difference| format!("after {request:?} ({ours:?})\n{difference}"))
}

/// Sends requests in new namespaces.
fn run(requests: &[Request]) -> Result<(), String> {
    Namespaces::with(|namespaces| {
        // The real kernel may have no VLAN filtering.
        let filters = namespaces.linux().vlans(Netns::Host, 0).is_ok();
        let mut memory = if filters { FakeKernel::new().with_vlan_filtering() } else { FakeKernel::new() };
        state::compare(&mut namespaces.linux(), &mut memory)
            .map_err(|difference| format!("at the beginning\n{difference}"))?;
        requests.iter().try_for_each(|request| step(namespaces, &mut memory, request))
    })
}

#[test]
fn any_sequence_of_requests_has_the_same_effects() {
    any_sequence_of(requests::request());
}

fn any_sequence_of(request: impl Strategy<Value = Request>) {
    let cases = std::env::var("PROPTEST_CASES").ok().and_then(|text| text.parse().ok()).unwrap_or(40);
    let config = Config { cases, failure_persistence: None, max_shrink_iters: 300, ..Config::default() };
    let requests = prop::collection::vec(request, 1..40);
    TestRunner::new(config)
        .run(&requests, |requests| {
            // Duplicate address detection would take two seconds for each address.
            let undetected = [Netns::Host, Netns::Sandbox]
                .map(|netns| Request::Sysctl(netns, "net/ipv6/conf/default/accept_dad".into(), "0".into()));
            let requests: Vec<Request> = undetected.into_iter().chain(requests).collect();
            run(&requests).map_err(TestCaseError::fail)
        })
        .unwrap_or_else(|error| panic!("{error}"));
}

/// The requests of ADD and DEL, which random requests may not contain.
#[test]
fn the_life_of_an_attachment_has_the_same_effects() {
    run(&requests::attachment()).unwrap_or_else(|difference| panic!("{difference}"));
}

#[test]
fn any_sequence_of_requests_about_tunnels_has_the_same_effects() {
    any_sequence_of(tunnels::request());
}

/// The requests of an overlay network.
#[test]
fn the_life_of_a_tunnel_has_the_same_effects() {
    run(&tunnels::life()).unwrap_or_else(|difference| panic!("{difference}"));
}

/// Sends requests about traffic limits to both kernels, and compares the state after each.
fn shape(requests: &[shaping::Request]) -> Result<(), String> {
    Namespaces::with(|namespaces| {
        let mut memory = FakeKernel::new();
        requests.iter().try_for_each(|request| {
            let (theirs, ours) = (request.send(&mut namespaces.linux()), request.send(&mut memory));
            let errno = |answer: &Result<(), model::KernelError>| {
                let errno = answer.as_ref().err().map(|error| error.errno);
                // For missing disciplines, Linux returns ENOENT or EINVAL, depending on earlier requests.
                errno.map(|errno| if request.deletes() && errno == 22 { 2 } else { errno })
            };
            let (linux, own) = (shaping::observe(&mut namespaces.linux()), shaping::observe(&mut memory));
            if errno(&theirs) == errno(&ours) && linux == own {
                return Ok(());
            }
            Err(format!("{request:?}\n  Linux  {theirs:?} {linux:?}\n  memory {ours:?} {own:?}"))
        })
    })
}

#[test]
fn limits_of_traffic_have_the_same_effects() {
    shape(&shaping::usual()).unwrap_or_else(|difference| panic!("{difference}"));
    let config = Config { cases: 60, failure_persistence: None, max_shrink_iters: 100, ..Config::default() };
    TestRunner::new(config)
        .run(&prop::collection::vec(shaping::request(), 1..25), |requests| {
            shape(&requests).map_err(TestCaseError::fail)
        })
        .unwrap_or_else(|error| panic!("{error}"));
}

#[test]
fn any_sequence_of_requests_about_macvlans_has_the_same_effects() {
    any_sequence_of(macvlans::request());
}

#[test]
fn links_in_other_namespaces_are_found_and_deleted() {
    Namespaces::with(|namespaces| {
        let ours = macvlans::use_other_netns(&mut FakeKernel::new());
        assert_eq!(macvlans::use_other_netns(&mut namespaces.linux()), ours);
        assert!(ours.iter().any(|line| line.contains("m0")) && ours.len() > 10, "{ours:?}");
    });
}

#[test]
fn routing_rules_have_the_same_effects() {
    fn answers(kernel: &mut impl Kernel) -> Vec<String> {
        let subnets = ["10.0.0.0/24", "fd00::/64"].map(|subnet| subnet.parse().unwrap());
        let rules = RoutingRule::of_internal_network("web", "br0", &subnets);
        let (add, delete) = (rules.iter().cloned().map(Change::AddRule), rules.iter().cloned().map(Change::DeleteRule));
        let (add, delete): (Vec<Change>, Vec<Change>) = (add.collect(), delete.collect());
        let mut lines = Vec::new();
        for changes in [&add, &add[..1], &delete[1..], &delete] {
            let result =
                kernel.apply(Netns::Host, changes).into_iter().map(|answer| answer.map_err(|error| error.errno));
            lines.push(format!("{:?}", result.collect::<Vec<_>>()));
            let mut there: Vec<String> = kernel.rules().unwrap().iter().map(|rule| format!("{rule:?}")).collect();
            there.sort();
            lines.extend(there);
        }
        lines
    }
    Namespaces::with(|namespaces| {
        let ours = answers(&mut FakeKernel::new());
        assert_eq!(answers(&mut namespaces.linux()), ours);
        assert!(ours.iter().any(|line| line.contains("Err(17)")) && ours.iter().any(|line| line.contains("Err(2)")));
    });
}

/// If the bridge is deleted between two calls of ADD, ADD tries again. So `Linux` must return `ENODEV`, and then find
/// the new bridge.
#[test]
fn a_master_that_was_deleted_and_created_again_is_found() {
    Namespaces::with(|namespaces| {
        let (mut linux, mut other) = (namespaces.linux(), namespaces.linux());
        let steps = requests::attachment();
        let (bridge, veth) = (&steps[0], &steps[2]);
        let gone = Request::Apply(Netns::Host, model::Change::DeleteLink(model::LinkName::Name("br0".into())));
        bridge.send(&mut linux).unwrap();
        gone.send(&mut other).unwrap();
        assert_eq!(veth.send(&mut linux).unwrap_err().errno, fake_kernel::ENODEV);
        bridge.send(&mut other).unwrap();
        veth.send(&mut linux).unwrap();
    });
}

/// Another process may have deleted the link after this one has looked it up.
#[test]
fn lists_of_a_deleted_link_fail_with_the_same_error() {
    fn answers(kernel: &mut impl Kernel) -> Vec<Option<i32>> {
        let errno = |error: model::KernelError| error.errno;
        vec![kernel.routes(Netns::Host, 4711).err().map(errno), kernel.addresses(Netns::Host, 4711).err().map(errno)]
    }
    Namespaces::with(|namespaces| {
        let gone = Some(fake_kernel::ENODEV);
        assert_eq!(answers(&mut namespaces.linux()), [gone; 2]);
        assert_eq!(answers(&mut FakeKernel::new()), [gone; 2]);
    });
}

#[test]
fn routes_of_last_resort_are_created_and_deleted_like_on_linux() {
    fn answers(kernel: &mut impl Kernel) -> Vec<String> {
        let routes = ["10.8.0.0/24", "fd00:8::/64"].map(|dst| Route::unreachable("web", dst.parse().unwrap()));
        let mut answers = vec![];
        for create in [true, true, false, false] {
            let change = if create { Change::AddRoute } else { Change::DeleteRoute };
            let routes = if create { routes.to_vec() } else { kernel.routes(Netns::Host, 0).unwrap() };
            let results = kernel.apply(Netns::Host, &routes.into_iter().map(change).collect::<Vec<_>>());
            answers.push(format!(
                "{:?}",
                results.into_iter().map(|result| result.err().map(|error| error.errno)).collect::<Vec<_>>()
            ));
            let own = kernel.routes(Netns::Host, 0).unwrap();
            answers.extend(own.iter().map(|route| format!("{} {}", route.dst, route.is_last_resort_of("web"))));
        }
        answers
    }
    Namespaces::with(|namespaces| {
        let linux = answers(&mut namespaces.linux());
        assert_eq!(linux, answers(&mut FakeKernel::new()));
        assert_eq!(linux.len(), 8, "{linux:?}");
    });
}
