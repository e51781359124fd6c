use clap::error::ErrorKind;

use super::*;

fn parse_with(line: &str, read_variable: &dyn Fn(&str) -> Option<String>) -> Result<(Command, bool), clap::Error> {
    parse(std::iter::once("cnm").chain(line.split_whitespace()).map(OsString::from), read_variable)
}

fn command(line: &str) -> Command {
    parse_with(line, &|_| None).unwrap_or_else(|error| panic!("{line}: {error}")).0
}

/// The command without the word `network` that may precede it.
fn network_command(line: &str) -> NetworkCommand {
    match command(line) {
        Command::Network(command) | Command::NetworkGroup(command) => command,
        other => panic!("{line}: {other:?}"),
    }
}

fn connect(line: &str) -> ConnectArguments {
    match network_command(line) {
        NetworkCommand::Connect(arguments) => arguments,
        other => panic!("{line}: {other:?}"),
    }
}

fn error(line: &str) -> String {
    parse_with(line, &|_| None).expect_err(line).to_string()
}

#[test]
fn the_definition_of_the_commands_is_valid() {
    Arguments::command().debug_assert();
}

#[test]
fn connect_has_options() {
    let line = r#"connect net1 web -i eth1 --args IP=10.0.0.9;MAC=2 --json --cap {"mac":"x"} --id abc"#;
    assert!(parse_with(line, &|_| None).unwrap().1, "the output is JSON");
    let arguments = connect(line).attachment;
    assert_eq!((arguments.network.as_str(), arguments.sandbox.as_str()), ("net1", "web"));
    assert_eq!((arguments.ifname.as_deref(), arguments.id.as_deref()), (Some("eth1"), Some("abc")));
    assert_eq!(arguments.args.unwrap(), [("IP".into(), "10.0.0.9".into()), ("MAC".into(), "2".into())]);
    assert_eq!(arguments.capabilities.unwrap()["mac"], "x");
    let arguments = connect("network connect --ip 10.0.0.9 --ip6 fd00::9 --alias a,b --alias c net1 web");
    assert_eq!(arguments.ip.unwrap().to_string(), "10.0.0.9");
    assert_eq!(
        (arguments.ip6.unwrap().to_string(), arguments.alias),
        ("fd00::9".into(), vec!["a".into(), "b".into(), "c".into()])
    );
}

#[test]
fn variables_replace_missing_options() {
    let read_variable = |name: &str| match name {
        "CNI_IFNAME" => Some("net0".to_owned()),
        "CNI_ARGS" => Some("A=1;".to_owned()),
        "CAP_ARGS" => Some(String::new()),
        _ => None,
    };
    let (Command::Network(NetworkCommand::Check(check)), _) = parse_with("check n s -i x", &read_variable).unwrap()
    else {
        panic!()
    };
    assert_eq!((check.ifname.as_deref(), check.capabilities), (Some("x"), None));
    assert_eq!(check.args, Some(vec![("A".into(), "1".into())]));
    let error = parse_with("check n s", &|name| (name == "CNI_ARGS").then(|| "A".into())).unwrap_err();
    assert!(error.to_string().contains("CNI_ARGS: expected KEY=VALUE;KEY=VALUE, got \"A\""), "{error}");
}

#[test]
fn prune_has_options() {
    let expected = PruneArguments {
        network: Some("net1".into()),
        keep: ["a:eth1", "b"].map(|text| networks::remove::prune::Keep::parse(text).unwrap()).into(),
        dry_run: true,
        ..PruneArguments::default()
    };
    assert_eq!(network_command("prune net1 --keep a:eth1 --keep b -n"), NetworkCommand::Prune(expected));
    assert_eq!(network_command("prune"), NetworkCommand::Prune(PruneArguments::default()));
}

#[test]
fn the_names_of_docker_cni_and_ip_netns_are_accepted() {
    for (line, same) in [
        ("network connect n s", "connect n s"),
        ("add n s", "connect n s"),
        ("network disconnect n s", "disconnect n s"),
        ("network del n s", "del n s"),
        ("network ls", "ls"),
        ("list", "ls"),
        ("network inspect n", "inspect n"),
        ("network prune", "prune"),
        ("gc n", "prune n"),
        ("network rm n", "remove n"),
    ] {
        assert_eq!(network_command(line), network_command(same), "{line}");
    }
    assert_eq!(command("sandbox add s"), command("sandbox create s"));
    assert_eq!(command("sandbox rm x -f"), Command::Sandbox(SandboxCommand::Rm { name: "x".into(), force: true }));
    assert_eq!((command("--version"), command("-V")), (Command::Version, Command::Version));
}

#[test]
fn create_has_the_options_of_docker_and_podman() {
    let line = "network create -d overlay --subnet 10.1.0.0/16,fd00::/64 --gateway 10.1.0.9 --ip-range 10.1.2.0/24 --ipv6 \
                --ip-range fd00::5-fd00::9 --internal --label a=b --label c -o mtu=1400 --opt icc=false --attachable --scope swarm \
                --route 10.9.0.0/16,10.1.0.2,7 --disable-dns --interface-name br0 --ignore --ipam-driver host-local web";
    let NetworkCommand::Create(arguments) = network_command(line) else { panic!() };
    assert_eq!((arguments.name.as_str(), arguments.driver.name(), arguments.subnet.len()), ("web", "overlay", 2));
    let range = |index: usize| (arguments.ip_range[index].0.to_string(), arguments.ip_range[index].1.to_string());
    assert_eq!(range(0), ("10.1.2.0".into(), "10.1.2.255".into()));
    assert_eq!(range(1), ("fd00::5".into(), "fd00::9".into()));
    assert_eq!(arguments.label, [("a".into(), "b".into()), ("c".into(), String::new())]);
    assert_eq!((arguments.options.len(), arguments.ipv6, arguments.ipv4), (2, Some(true), None));
    assert_eq!(
        (arguments.route[0].destination.to_string(), arguments.route[0].metric),
        ("10.9.0.0/16".into(), Some(7))
    );
    let NetworkCommand::Create(arguments) = network_command("network create --ipv4=false web") else { panic!() };
    assert_eq!((arguments.ipv4, arguments.ipv6), (Some(false), None));
}

#[test]
fn errors_say_what_to_do() {
    for (line, text) in [
        ("", "Network commands:\n  create "),
        ("--json", "a command is missing"),
        ("conect n s", "'connect'"),
        ("network creat", "'create'"),
        ("connect", "<NETWORK>"),
        ("connect net1 web more", "unexpected argument 'more'"),
        ("connect net1 web --ifnam x", "a similar argument exists: '--ifname'"),
        ("connect n s --args IP", "expected KEY=VALUE;KEY=VALUE, got \"IP\""),
        ("connect n s --cap [1]", "expected a JSON object"),
        ("connect n s --link x", "error: --link is not supported: give the other container an --alias"),
        ("connect --network-alias x n s", "error: --network-alias is not supported: use --alias"),
        ("connect -P n s", "name each port, as in -p 80"),
        ("cluster init --advertise-addr 192.0.2.1", "error: --advertise-addr is not supported: use --address"),
        ("cluster join --token cnm1", "error: --token is not supported: write only the token"),
        ("prune --all", "<NETWORK>"),
        ("prune n --keep ../x", "invalid characters in containerID"),
        ("network create -d host x", "the networks `host` and `none` already exist"),
        ("network create -d vxlan x", "expected bridge, macvlan, ipvlan, overlay"),
        ("network create --ingress x", "error: --ingress is not supported: use -o ingress"),
        (
            "network create --config-only x",
            "error: --config-only is not supported: run the complete command on each host",
        ),
        ("network create --aux-address a=10.0.0 x", "expected NAME=ADDRESS, like router=10.7.0.5"),
        ("network create --subnet 10.7.0.0/33 y", "expected a subnet like 10.7.0.0/24"),
        ("connect n s --mac-address x", "expected a MAC address like 02:"),
        ("connect n s --mac-address 01:00:00:00:00:07", "the first byte must be even"),
        ("network create --scope x y", "expected local, swarm or global"),
        ("network create --ip-range x y", "expected a range like"),
        ("network create --route x y", "expected a route like"),
        ("network create --ipam-driver x y", "expected default, dhcp or none"),
        ("ls --filter nme=x", "expected driver, id, label"),
    ] {
        assert!(error(line).contains(text), "{line}: {}", error(line));
    }
}

#[test]
fn the_manual_contains_all_commands() {
    let directory = tempfile::tempdir().unwrap();
    write_manual(directory.path()).unwrap();
    let page = std::fs::read_to_string(directory.path().join("cnm-network-create.1")).unwrap();
    assert!(page.contains("subnet") && page.contains(".SH NOTES\n.nf\n"), "{page}");
    assert_eq!(parse_with("network create --help", &|_| None).unwrap_err().kind(), ErrorKind::DisplayHelp);
}

#[test]
fn the_help_of_create_lists_the_options_however_it_is_requested() {
    for line in ["create --help", "network create --help", "help create", "network help create"] {
        assert!(
            error(line).contains(
                "
  com.docker.network.bridge.enable_icc, icc
"
            ),
            "{line}"
        );
    }
}

#[test]
fn commands_of_docker_point_to_the_right_command() {
    for (line, advice) in [
        ("swarm init --advertise-addr 192.0.2.1", "cnm cluster init"),
        ("--json swarm join --token x", "cnm cluster join"),
        ("swarm", "cnm cluster"),
        ("node ls", "cnm cluster ls"),
        ("node rm two", "cnm cluster rm"),
        ("ps -a", "cnm graph"),
        ("run -d nginx", "cnm connect"),
        ("service create nginx", "network alias"),
        ("service ls", "cnm overlay"),
    ] {
        assert!(error(line).contains(advice), "{line}: {}", error(line));
        assert_eq!(parse_with(line, &|_| None).unwrap_err().exit_code(), 2, "{line}");
    }
    assert!(error("cluster ps").contains("unrecognized subcommand"));
}

#[test]
fn the_help_lists_each_command_in_one_group() {
    let mut cnm = Arguments::command();
    cnm.build();
    for line in ["", "-h", "--help", "help"] {
        let help = error(line);
        assert!(help.contains("\n\nCluster commands:\n  cluster "), "{line}: {help}");
        for command in cnm.get_subcommands() {
            let entries = help.matches(&format!("\n  {} ", command.get_name())).count();
            assert_eq!(entries, usize::from(!command.is_hide_set()), "{}: {help}", command.get_name());
        }
    }
}

#[test]
fn the_help_shows_update_only_as_a_command_of_network() {
    let help = error("--help");
    assert!(help.contains("`cnm network update`") && !help.contains("\n  update "), "{help}");
    assert!(error("network --help").contains("\n  update "));
    assert!(error("update --help").contains("Usage: cnm network update "));
    assert_eq!(network_command("update a --unset allowTo"), network_command("network update a --unset allowTo"));
}

/// Lists the commands below `parent`, hidden ones too, like `cluster init`. `cnm network X` counts as `cnm X`.
fn list_commands(parent: &clap::Command) -> Vec<String> {
    let mut commands = Vec::new();
    for command in parent.get_subcommands().filter(|command| command.get_name() != "network") {
        let name = command.get_name();
        if command.has_subcommands() {
            commands.extend(list_commands(command).iter().map(|subcommand| format!("{name} {subcommand}")));
        } else {
            commands.push(name.to_owned());
        }
    }
    commands
}

#[test]
fn the_json_of_every_command_is_compared_with_the_releases() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../tests/tests/cnm/scripts");
    let lists = ["commands.txt", "two_hosts.txt"].map(|name| fs::read_to_string(directory.join(name)).unwrap());
    let mut lines = Vec::from_iter(lists.iter().flat_map(|list| list.lines()));
    lines.retain(|line| line.contains("--json") && !line.starts_with(['#', '?']));

    let mut commands = list_commands(&Arguments::command());
    assert!(commands.contains(&"cluster init".to_owned()), "{commands:?}");
    commands.retain(|command| !lines.iter().any(|line| line.contains(&format!("cnm {command} "))));
    assert!(commands.is_empty(), "add a line with --json to a list in {}: {commands:?}", directory.display());
}
