//! Follows `docs/moving.md`: the application begins on podman's own driver, and moves one network at a time.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use cnm_runtime_tests::{C_LIBRARIES, install_lookup_programs};

use super::checks::connects;
use super::site::{INTERNET, Setup, Site, code_blocks};

const PAGE: &str = include_str!("../../../../../docs/moving.md");

/// The networks in the order in which they move. `proxy` is shared, and belongs to no project.
const NETWORKS: [&str; 3] = ["back", "front", "proxy"];
const QUADLETS: &str = "/etc/containers/systemd";

/// nginx asks the gateway of `proxy` for the replicas, which are in `front`.
const NGINX: &str = "server {
    listen 80;
    resolver 10.89.7.1 ipv6=off;
    location / { set $app app; proxy_pass http://$app:8000; }
}";

/// The application as it was written for podman's own driver: without cnm's lines, and with the shared network.
const REMOVE_CNM: &str = r"
sed -i '/cnm/d; s/networks: \[front\]/networks: [proxy, front]/; s|/srv/log:/log|&, /srv/lookup:/lookup|' /srv/shop/compose.yaml
echo '  proxy: {external: true}' >>/srv/shop/compose.yaml
for file in /etc/containers/systemd/*.*; do
    test ! -f $file || sed -i '/cnm/d; s|^Pull=never|&\nVolume=/srv/lookup:/lookup|; s/^PublishPort/Network=proxy\n&/' $file
done
systemctl daemon-reload
";

/// Returns the page's block that has this text.
fn block(language: &str, text: &str) -> &'static str {
    code_blocks(PAGE, language).into_iter().find(|block| block.contains(text)).expect("a block with the text")
}

/// Returns the commands of the page's session that has this text, without their output.
fn commands(text: &str) -> String {
    Vec::from_iter(block("console", text).lines().filter_map(|line| line.strip_prefix("$ "))).join("\n")
}

pub(super) fn assert_moves_and_returns(setup: Setup) {
    let site = Site::with_todays_binaries(setup);
    install_lookup_programs(site.host.machine());
    site.as_root(REMOVE_CNM);
    site.write("/srv/shop/app.conf", NGINX);
    site.engine("network create --subnet 10.89.7.0/24 proxy");
    site.up();
    let mut moved = BTreeSet::new();
    check(&site, &moved);

    for network in NETWORKS.into_iter().chain(NETWORKS) {
        if !moved.insert(network) {
            moved.remove(network);
        }
        if setup == Setup::Quadlets {
            move_quadlets(&site, network, &moved);
        } else {
            move_compose(&site, network, &moved);
        }
        check(&site, &moved);
    }

    if setup == Setup::Quadlets {
        move_all_quadlets(&site);
    }
}

fn replace_shared_network(site: &Site, moved: &BTreeSet<&str>) {
    let script = commands("network rm proxy");
    site.run(&if moved.contains("proxy") { script } else { script.replace("cnm-bridge", "bridge") });
}

fn move_compose(site: &Site, network: &str, moved: &BTreeSet<&str>) {
    if network == "proxy" {
        site.down();
        replace_shared_network(site, moved);
        return site.up();
    }
    let mut content =
        if moved.contains("back") { block("yaml", "back:") } else { "networks:\n  back: {}\n" }.to_owned();
    if moved.contains("front") {
        content += "  front: {driver: cnm-bridge}\n";
    }
    site.write("/srv/shop/compose.override.yaml", &content);
    site.run(&commands("compose down"));
}

fn move_quadlets(site: &Site, network: &str, moved: &BTreeSet<&str>) {
    if network == "proxy" {
        site.run("systemctl stop proxy");
        replace_shared_network(site, moved);
        return site.up();
    }
    let lines = match network {
        _ if !moved.contains(network) => "",
        "back" => block("ini", "ExecStartPost"),
        _ => "Driver=cnm-bridge",
    };
    site.write(&format!("{QUADLETS}/{network}.network"), &format!("[Network]\nNetworkName={network}\n{lines}\n"));
    if lines.contains("ExecStartPost") {
        let restart = site.try_run("systemctl daemon-reload; systemctl stop back-network; systemctl start db");
        assert!(!restart.status.success(), "the database starts without its list");
    }
    site.run(&commands("systemctl stop").replace("back", network));
    site.run("systemctl reset-failed");
    site.up();
}

fn move_all_quadlets(site: &Site) {
    let lines = Vec::from_iter(block("ini", "ExecStartPost").trim().lines().take(2));
    site.write(&format!("{QUADLETS}/network.d/cnm.conf"), &lines.join("\n"));
    site.run("systemctl daemon-reload; systemctl reset-failed");
    site.down();
    site.up();
    site.wait_for_replicas();
    assert_eq!(list_moved(site), "back front");

    // An edited list is in force after a restart, although the network stays.
    let internet = (Ipv4Addr::from(INTERNET), 443);
    assert!(connects(&site.inspect().sandboxes[3], internet));
    site.write(
        &format!("{QUADLETS}/back.network"),
        &format!("[Network]\nNetworkName=back\n{}", block("ini", "ExecStartPost")),
    );
    site.run("systemctl daemon-reload; systemctl restart back-network");
    site.up();
    check(site, &BTreeSet::from(["back", "front"]));
}

/// Returns the names of the networks with cnm's driver, sorted.
fn list_moved(site: &Site) -> String {
    let names = site.engine("network ls --quiet --filter driver=cnm-bridge");
    Vec::from_iter(BTreeSet::from_iter(names.lines())).join(" ")
}

fn check(site: &Site, moved: &BTreeSet<&str>) {
    eprintln!("checking with cnm-bridge in: {moved:?}");
    assert_eq!(list_moved(site), Vec::from_iter(moved.iter().copied()).join(" "));
    site.wait_for_replicas();

    let containers = site.inspect();
    let [proxy_name, first, second, _] = site.containers();
    let internet = Ipv4Addr::from(INTERNET);
    let [proxy, db] = [containers.address(0, "front"), containers.address(3, "back")];
    for replica in [first, second] {
        for library in C_LIBRARIES {
            let found = site.engine(&format!("exec {replica} /lookup/{library} db {proxy_name} www.example nobody"));
            assert_eq!(found, format!("db={db}\n{proxy_name}={proxy}\nwww.example={internet}\nnobody=unknown\n"));
        }
    }
    for replica in &containers.sandboxes[1..3] {
        assert!(replica.query_tcp((internet, 443)).is_some(), "no way out: {}", replica.run("ip route"));
    }
    assert_eq!(connects(&containers.sandboxes[3], (internet, 443)), !moved.contains("back"), "the database's way out");
    assert_eq!(containers.sandboxes[0].resolve([10, 89, 7, 1].into(), "db"), Ok(Vec::new()));

    // Without a network of the user's, `cnm status` needs root.
    let status = if moved.is_empty() { site.host.try_run("cnm status") } else { site.try_run("cnm status") };
    assert!(status.status.success(), "{}{}", status.text(), status.error_text());
}

const POD: &str = "apiVersion: v1
kind: Pod
metadata: {name: store}
spec: {containers: [{name: db, image: shop-db, imagePullPolicy: Never}]}
";

/// Moves the networks that `podman run`, pods, builds and `podman kube play` use by default.
pub(super) fn assert_defaults_move(setup: Setup) {
    const RUN: &str = "run --rm --pull never shop-db";
    let site = Site::with_todays_binaries(setup);
    let directory = if setup == Setup::Rootless { "/home/joe/.config/containers" } else { "/etc/containers" };
    let settings = format!("{directory}/containers.conf.d/cnm.conf");
    site.run(&format!("mkdir -p {directory}/containers.conf.d"));
    site.engine("create --name earlier --network podman --pull never shop-db");
    site.engine("run --detach --name web --network podman --publish 8099:80 --pull never shop-db");

    site.run(&commands("cnm-bridge cnm"));
    site.write(&settings, block("toml", "default_network"));
    // The rule of a port on podman's bridge would take precedence over cnm's.
    assert!(!site.as_root("nft list ruleset; iptables-save").contains("8099"));
    site.engine("run --detach --name db --pull never shop-db");
    assert!(site.engine(&format!("{RUN} nslookup -type=a db.cnm.")).contains("Name:"));
    site.engine("pod create --infra-image shop-db --infra-command '/bin/sleep 999' --name store");
    assert!(site.engine("run --rm --pull never --pod store shop-db nslookup -type=a db.cnm.").contains("Name:"));
    assert!(!site.try_run("podman start earlier").status.success());

    site.write("/srv/build/Containerfile", "FROM shop-db\nRUN nslookup -type=a db.cnm.\n");
    let build = "podman build --pull=never --ulimit nofile=1024:1024 --ulimit nproc=1024:1024";
    if setup == Setup::Rootless {
        let refused = site.try_run(&format!("{build} --network cnm /srv/build"));
        assert!(refused.error_text().contains("rootless"), "{}", refused.error_text());
    } else {
        site.run(&format!("{build} /srv/build"));
    }

    site.run(&format!("podman pod rm -f -t 0 store; podman rm -f -t 0 db; rm {settings}"));
    site.engine("start earlier");

    site.write("/srv/shop/pod.yaml", POD);
    site.write(&settings, "[engine]\ninfra_image = 'shop-db'\ninfra_command = '/bin/pause'\n");
    site.run("podman kube play --start=false pod.yaml; podman kube down pod.yaml");
    site.run(&commands("kube-network"));
    site.engine("kube play pod.yaml");
    let name = "store.podman-default-kube-network.";
    assert!(site.engine(&format!("exec store-db nslookup -type=a {name}")).contains("Name:"));

    assert_only_compose_gets_dns_from_the_api(&site);
}

fn assert_only_compose_gets_dns_from_the_api(site: &Site) {
    let directory = if site.setup == Setup::Rootless { "/run/user/1000" } else { "/run" };
    site.run(&format!("docker -H unix://{directory}/podman/podman.sock network create -d cnm-bridge plain"));
    assert_eq!(site.engine("network inspect -f '{{.DNSEnabled}}' plain").trim(), "false");
}
