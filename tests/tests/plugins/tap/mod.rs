//! Tests of the plugin `tap`, which Debian 12's reference plugins do not have.

mod cnm_only;

use cnm_tests::Conf;

fn network() -> Conf {
    Conf::new("tap", "vm").with("owner", 5107).with("group", 5108).with("multiQueue", true)
}
