//! Parallel calls.

use cnm_tests::{AddResult, Conf, Host, Sandbox};

use crate::portmap::{mapping, network, portmap, strict};

#[test]
fn parallel_adds_and_dels_leave_nothing() {
    for backend in ["nftables", "iptables"] {
        let host = Host::new();
        let web = network("web", 2);
        let sandboxes = host.sandboxes(10);
        let conf = |number: usize| {
            let port = 8000 + u16::try_from(number).expect("a small number");
            portmap(&web, &[mapping(port, 80, "tcp"), mapping(port, 53, "udp")]).with("backend", backend)
        };
        let attached: Vec<AddResult> = sandboxes.iter().map(|sandbox| host.add(&web, sandbox).result()).collect();
        let all = |verb: &str, from: usize| {
            let calls: Vec<_> = (from..sandboxes.len())
                .map(|n| host.call(verb, &conf(n).prev_result(&attached[n]), &sandboxes[n]).start())
                .collect();
            calls.into_iter().for_each(|call| assert!(call.finish().status.success(), "{backend}: {verb}"));
        };
        all("ADD", 0);
        all("DEL", 0);
        let before = host.snapshot();
        all("ADD", 0);
        all("CHECK", 0);
        all("DEL", 1);
        host.check(&conf(0).prev_result(&attached[0]), &sandboxes[0]).succeeds_silently();
        all("DEL", 0);
        host.assert_unchanged(&before);
    }
}

#[test]
fn of_parallel_adds_with_the_same_port_one_succeeds() {
    for backend in ["nftables", "iptables"] {
        let host = Host::new();
        let web = network("web", 2);
        let sandboxes: Vec<Sandbox> = host.sandboxes(6);
        let attached: Vec<AddResult> = sandboxes.iter().map(|sandbox| host.add(&web, sandbox).result()).collect();
        let echoes: Vec<_> = sandboxes.iter().map(|sandbox| sandbox.echo()).collect();
        let confs: Vec<Conf> = (0..6)
            .map(|n| {
                strict(portmap(&web, &[mapping(8080, echoes[n].port(), "tcp")]))
                    .with("backend", backend)
                    .prev_result(&attached[n])
            })
            .collect();
        let calls: Vec<_> =
            confs.iter().zip(&sandboxes).map(|(conf, sandbox)| host.call("ADD", conf, sandbox).start()).collect();
        let outcomes: Vec<_> = calls.into_iter().map(|call| call.finish()).collect();
        let successful = outcomes.iter().filter(|outcome| outcome.status.success()).count();
        assert_eq!(successful, 1, "{backend}");
        outcomes.iter().filter(|outcome| !outcome.status.success()).for_each(|outcome| {
            outcome.fails_with(999, &["8080/tcp"]);
        });
        assert!(host.query_tcp(("10.1.2.1", 8080)).is_some(), "{backend}");
    }
}
