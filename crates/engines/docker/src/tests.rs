use std::io::{BufReader, ErrorKind};
use std::path::Path;

use serde_json::{Value, json};

use super::{container, hand_over, http, requester};
use cni_runtime::cache::SavedResult;
use cni_runtime::configuration::NetworkConfig;
use cni_runtime::runtime::Runtime;
use host_local::Identity;
use networks::store::docker::DockerNetwork;

#[test]
fn a_call_of_docker_is_read() {
    let read = |text: &str| http::parse_request(&mut BufReader::new(text.as_bytes()));
    let call = "POST /NetworkDriver.Leave HTTP/1.1\r\nHost: cnm-overlay\r\ncontent-length: 17\r\n\r\n{\"NetworkID\":\"1\"}\nnext";
    assert_eq!(read(call).unwrap(), ("NetworkDriver.Leave".into(), json!({"NetworkID": "1"})));
    let without_document = "POST /Plugin.Activate HTTP/1.1\r\n\r\n";
    assert_eq!(read(without_document).unwrap(), ("Plugin.Activate".into(), Value::Null));
    assert_eq!(read("POST /Plugin.Activate HTTP/1.1\r\n").unwrap_err().kind(), ErrorKind::UnexpectedEof);
    let error = read("POST / HTTP/1.1\r\nContent-Length: 3\r\n\r\n{\"a").unwrap_err();
    assert!(error.to_string().contains("EOF while parsing"), "{error}");
    let error = read("POST / HTTP/1.1\r\nContent-Length: -3\r\n\r\n").unwrap_err();
    assert!(error.to_string().contains("invalid digit"), "{error}");
}

#[test]
fn a_call_that_docker_repeats_without_arguments_is_refused() {
    let error = super::handle_call(&Runtime::from_environment(), "NetworkDriver.Join", &Value::Null).unwrap_err();
    assert_eq!(error.to_string(), "cnm-overlay was interrupted; try again");
}

#[test]
fn a_container_has_the_names_and_ports_that_docker_reports() {
    let container = json!({
        "Id": "77f2a2", "Name": "/web",
        "NetworkSettings": {
            "Ports": {
                "53/udp": null,
                "80/tcp": [{"HostIp": "0.0.0.0", "HostPort": "8080"}, {"HostIp": "::", "HostPort": "8080"}],
                "80/udp": [{"HostIp": "0.0.0.0", "HostPort": "8080"}, {"HostIp": "::", "HostPort": "8080"}],
                "81/tcp": [{"HostIp": "0.0.0.0", "HostPort": "8081"}],
                "90/tcp": [{"HostIp": "127.0.0.1", "HostPort": "9000"}],
            },
            "Networks": {
                "bridge": {"EndpointID": "1", "DNSNames": null},
                "shop": {"EndpointID": "2", "Aliases": null, "DNSNames": ["web", "www", "77f2a2"]},
            },
        },
    });
    let mut saved = SavedResult { id: model::AttachmentId::new("shop", "2", ""), ..SavedResult::default() };
    container::copy_container_info(&mut saved, &super::parse(&container).unwrap());
    assert_eq!(cni_runtime::container::name(&saved), Some("web"));
    assert_eq!(cni_runtime::container::engine_id(&saved), Some("77f2a2"));
    let expected = json!({
        "aliases": {"shop": ["web", "www", "77f2a2"]},
        "portMappings": [
            {"containerPort": 80, "hostPort": 8080, "protocol": "tcp"},
            {"containerPort": 81, "hostIP": "0.0.0.0", "hostPort": 8081, "protocol": "tcp"},
        ],
        "dockerPortMappings": [
            {"containerPort": 80, "hostPort": 8080, "protocol": "udp"},
            {"containerPort": 90, "hostIP": "127.0.0.1", "hostPort": 9000, "protocol": "tcp"},
        ],
    });
    assert_eq!(json!(saved.capabilities), expected);
}

#[test]
fn a_network_leaves_routes_and_ports_to_docker() {
    let network: DockerNetwork = serde_json::from_value(json!({
        "id": "568b8f", "name": "shop", "subnets": ["10.94.0.0/16"], "ranges": ["10.94.3.0/24"], "internal": false, "dns": true,
        "options": {"vni": "94"}, "labels": {"team": "a"},
    }))
    .unwrap();
    let cni = network.to_cni(Path::new("/nonexistent")).unwrap();
    let kinds: Vec<&str> = cni.plugins.iter().map(|plugin| plugin.name.as_str()).collect();
    assert_eq!(kinds, ["vxlan-overlay", "firewall", "tuning", "dnsname"]);
    let ipam = json!(cni.main_plugin().conf)["ipam"].clone();
    assert_eq!(ipam["routes"], json!([{"dst": "0.0.0.0/0", "priority": 4096}]));
    assert_eq!(
        (&ipam["ranges"][0][0]["rangeStart"], &ipam["ranges"][0][0]["rangeEnd"]),
        (&json!("10.94.3.0"), &json!("10.94.3.255"))
    );
    let metadata = cni.metadata;
    assert!(
        metadata.origin == cni_runtime::metadata::Origin::Docker
            && metadata.id == "568b8f"
            && metadata.options.len() == 1
    );
}

#[test]
fn the_name_that_docker_29_passes_identifies_the_container() {
    let conflist = br#"{"cniVersion": "1.0.0", "name": "shop", "plugins": [{"type": "vxlan-overlay"}]}"#;
    let network = NetworkConfig::from_saved(conflist, Path::new("/nonexistent")).unwrap();
    let call = json!({"PoolID": "10.94.0.0/16", "Address": "", "Options": {"com.docker.network.endpoint.name": "api"}});
    let identified = requester::identify(&network, &super::parse(&call).unwrap()).unwrap();
    assert_eq!(identified, requester::Requester::Named(Identity::new("", "api")));
}

#[test]
fn docker_gets_a_prefix_that_cannot_lead_to_the_name_of_another_interface() {
    assert_eq!(hand_over::choose_prefix("cnm0", &[]), "cnm");
    assert_eq!(hand_over::choose_prefix("net0", &["cnm0"]), "net");
    // Docker 26 counts on, so the prefix `cnm` would lead to `cnm1` after `cnm0` was disconnected.
    assert_eq!(hand_over::choose_prefix("cnm0", &["cnm1"]), "cnm0");
    assert_eq!(hand_over::choose_prefix("cnm1", &["cnm0"]), "cnm1");
    assert_eq!(hand_over::choose_prefix("storage", &[]), "storage");
    assert_eq!(hand_over::choose_prefix("fifteen-letters", &[]), "fifteen-lette");
}
