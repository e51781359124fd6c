//! Parallel calls. DEL of the last endpoint deletes the network, and ADD creates it again.

use cnm_tests::Sandbox;

use super::{Site, blue, minimal_overlay, nat_overlay};

#[test]
fn parallel_adds_and_dels_leave_nothing() {
    let site = Site::new();
    site.prepare_network(&nat_overlay());
    let sandboxes = site.sandboxes(12);
    let before = site.snapshot();
    for _ in 0..3 {
        site.run_in_parallel("ADD", &nat_overlay(), &sandboxes);
        assert_eq!(site.ports("ov42").len(), sandboxes.len() + 1);
        site.run_in_parallel("DEL", &nat_overlay(), &sandboxes);
        assert!(!site.has_link("ov42") && !site.has_link("vx42"));
    }
    site.assert_unchanged(&before);
}

#[test]
fn del_of_the_last_endpoint_does_not_break_a_parallel_add() {
    let site = Site::new();
    site.join_overlay(42, &["10.1.2.99/24"]);
    site.prepare_network(&blue());
    let (one, two) = (site.sandbox("one"), site.sandbox("two"));
    let before = site.snapshot();
    site.add(&blue(), &one).succeeds();
    for _ in 0..8 {
        for (leaves, comes) in [(&one, &two), (&two, &one)] {
            let pair = [site.call("DEL", &blue(), leaves).start(), site.call("ADD", &blue(), comes).start()];
            for call in pair {
                call.finish().succeeds();
            }
            comes.assert_reaches("10.1.2.99");
        }
    }
    site.del(&blue(), &one).succeeds_silently();
    site.assert_unchanged(&before);
}

#[test]
fn gc_does_not_break_a_parallel_add() {
    let site = Site::new();
    site.join_overlay(42, &["10.1.2.99/24"]);
    site.prepare_network(&blue());
    let two = site.sandbox("two");
    for _ in 0..8 {
        let (one, _) = site.attach(&blue(), "one");
        one.delete();
        let gc = site.call_plugin("vxlan-overlay", "GC").conf(&blue().valid_attachments(&[("two", "eth0")])).start();
        let add = site.call("ADD", &blue(), &two).start();
        gc.finish().succeeds_silently();
        add.finish().succeeds();
        two.assert_reaches("10.1.2.99");
        site.del(&blue(), &two).succeeds_silently();
        site.gc(&blue()).succeeds_silently();
        assert!(!site.has_link("ov42") && !site.has_link("vx42"));
    }
}

#[test]
fn parallel_adds_and_dels_of_several_networks() {
    let site = Site::new();
    let confs: Vec<_> = (0..4)
        .map(|n| minimal_overlay(&format!("net{n}"), 100 + n).subnet(&format!("10.{n}.0.0/24")).with_nat())
        .collect();
    let sandboxes = site.sandboxes(8);
    for verb in ["ADD", "DEL"] {
        let call = |(n, sandbox): (usize, &Sandbox)| site.call(verb, &confs[n % 4], sandbox).start();
        let calls: Vec<_> = sandboxes.iter().enumerate().map(call).collect();
        for call in calls {
            call.finish().succeeds();
        }
        for n in 0..4 {
            let ports = if verb == "ADD" { 3 } else { 0 };
            assert_eq!(site.ports(&format!("ov{}", 100 + n)).len(), ports);
        }
    }
}
