//! The cases of `sbr`.

use cnm_tests::Conf;

use crate::cases::Case;

fn case(name: &str, conf: Conf) -> Case {
    Case::new(&format!("sbr {name}"), conf).after_another_plugin()
}

fn network() -> Conf {
    Conf::new("sbr", "web")
}

/// Returns all cases.
pub(crate) fn all() -> Vec<Case> {
    vec![case("dual stack", network()).checked(), Case::new("sbr unchained", network())]
}

/// Returns the cases that Debian 12's reference plugin does not support.
pub(crate) fn newest() -> Vec<Case> {
    vec![case("table", network().with("table", 200)).checked()]
}
