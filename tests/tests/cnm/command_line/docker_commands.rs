//! Every command of `docker network --help` and `podman network --help` works, or its error says what to use instead.

use self::Expected::{Contains, Fails, Prints};
use crate::test_host::TestHost;

/// What a command does.
enum Expected {
    /// The command succeeds with exactly this output.
    Prints(&'static str),
    /// The command succeeds, and this is a part of its output.
    Contains(&'static str),
    /// The command ends with this exit status, and this is a part of its error.
    Fails(i32, &'static str),
}

/// The ids of the networks: `printf %s web | sha256sum`.
const WEB: &str = "4b5e57f6eb2f42b9039b3d1e13929295f231749c510cbe341cd68036d9af97e2\n";
const DB: &str = "7bdc25d1694ef984782a16f6f1710c1c6bc83ba7a131b515baf532bea021d011\n";
const SHOP: &str = "8d9001d32c6a703d95921a77115050f33dd823d3f1730bd35215dcbecad6dc20\n";

/// The commands are run in this order.
const COMMANDS: &[(&str, Expected)] = &[
    // The commands of `docker network`.
    ("create web", Prints(WEB)),
    ("create --driver bridge --attachable --disable-dns --subnet 10.7.0.0/24 --aux-address r=10.7.0.5 db", Prints(DB)),
    ("connect web one", Contains("eth0 of one is connected to web")),
    ("connect --alias www db one", Fails(1, "do not find each other by name")),
    ("connect --link other:o db one", Fails(2, "give the other container an --alias")),
    ("connect nosuch one", Fails(1, "`cnm network create nosuch` creates it")),
    ("ls", Contains("NETWORK ID     NAME     DRIVER   SCOPE")),
    ("ls -q --filter name=^web$", Prints("4b5e57f6eb2f\n")),
    ("ls -q --no-trunc --filter name=web", Prints(WEB)),
    ("ls --filter name=web --format {{.Name}}:{{.Driver}}", Prints("web:bridge\n")),
    ("list --filter driver=null --format json", Contains("\"Name\":\"none\"")),
    ("inspect web", Contains("\"Name\": \"web\"")),
    ("inspect --format {{range.IPAM.Config}}{{.Subnet}}{{end}} db", Prints("10.7.0.0/24\n")),
    ("inspect -v -f {{.Name}} web db", Prints("web\ndb\n")),
    ("inspect --format {{.ID}} 4b5e", Prints(WEB)),
    ("inspect --format {{.ConfigOnly}}{{.ConfigFrom}}{{.Peers}} web", Prints("false{}[]\n")),
    ("inspect --format {{range.IPAM.Config}}{{.IPRange}}|{{.AuxAddress}}{{end}} db", Prints("|map[r:10.7.0.5]\n")),
    ("inspect --format {{range.IPAM.Config}}{{.Gateway}}{{end}} bridge", Prints("10.90.0.1\n")),
    ("inspect default", Fails(1, "`cnm network ls` lists all networks\n")),
    ("ls --filter name=web --format raw", Contains("driver: bridge\nscope: local\n")),
    ("ls --quiet --format table --filter name=web", Prints("4b5e57f6eb2f\n")),
    ("ls --filter name= --filter id --format {{.Name}}", Prints("bridge\ndb\nhost\nnone\nweb\n")),
    ("create default", Fails(1, "there cannot be a network default")),
    (
        "disconnect nosuch one",
        Fails(1, "there is no network nosuch in /run/conf\n  `cnm network ls` lists all networks\n"),
    ),
    ("rm nosuch", Fails(1, "there is no network nosuch in /run/conf\n  `cnm network ls` lists all networks\n")),
    ("rm web", Fails(1, "network web is used by one (eth0)")),
    ("disconnect --force web one", Prints("eth0 of one is disconnected from web\n")),
    ("rm web", Prints("web\n")),
    ("prune --force", Contains("db: removed the network, because no container uses it\n")),
    // The commands of `podman network`.
    ("create --disable-dns --ignore shop", Prints(SHOP)),
    ("create --disable-dns --ignore shop", Prints(SHOP)),
    ("exists shop", Prints("")),
    ("update --dns-add 192.0.2.1 shop", Fails(1, "edit its file in /run/conf")),
    ("reload one", Fails(1, "cnm repair")),
    ("reload --all", Fails(1, "cnm repair")),
    ("rm --time 5 shop", Fails(2, "cnm does not stop containers")),
    ("rm -f shop missing", Prints("shop\n")),
    ("exists bridge", Prints("")),
];

#[test]
fn the_commands_of_docker_and_podman_exist() {
    let host = TestHost::new();
    let _one = host.sandbox("one");
    for (line, expected) in COMMANDS {
        let output = host.run_cnm(&format!("network {line}"));
        let (status, text, error) = (output.status.code(), output.text(), output.error_text());
        let is_expected = match expected {
            Prints(expected) => status == Some(0) && text == *expected,
            Contains(part) => status == Some(0) && text.contains(part),
            Fails(code, part) => status == Some(*code) && error.contains(part),
        };
        assert!(is_expected, "{line}: {status:?}\n{text}{error}");
    }
    let missing = host.run_cnm("network exists shop");
    assert_eq!((missing.status.code(), missing.error_text().as_str()), (Some(1), ""));
}
