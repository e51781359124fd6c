//! A client that has exited still has networks and names.

use serde_json::Value;

use super::{Engine, HostKind, Lab, Mistake};

fn check(engine: Engine) {
    let lab = Lab::start(engine, HostKind::Plain);
    let application = Mistake::connecting("app", "web:80")
        .network("shop", "")
        .network("back", "")
        .web("--network shop -p 8080:80", "80")
        .container("db", "--network back", Some("5432"))
        .container("cache", "--network back", None)
        // `sleep` takes the lab's command for an invalid number.
        .app("--network shop --add-host cache:198.51.100.2 --entrypoint sleep")
        .after("engine wait app");
    let result = lab.with_mistake(&application, |_| {
        for (to, words) in [
            ("db:5432", "db is in the network back, and app is in the network shop"),
            ("web:8080", "remedy: connect to web:80"),
            ("localhost:80", "remedy: connect to web:80"),
            ("web:80", "logs app"),
            ("cache:80", "logs app"),
        ] {
            let output = lab.run(&format!("! cnm trace app {to} 2>&1"))?;
            assert!(output.contains(words) && output.contains("exited with status 1"), "{to}: {output}");
        }
        Ok(())
    });
    assert_eq!(result, Ok(()));
}

/// Traces from two containers with the same options, of which one has crashed.
fn compare_with_running_twin(engine: Engine) {
    const PROJECT: &str = "--label com.docker.compose.service=redis --label com.docker.compose.project";
    let lab = Lab::start(engine, HostKind::Plain);
    let application = Mistake::connecting("app", "web:80")
        .network("shop", "")
        .network("back", "--internal")
        .web("--network shop", "80")
        .container("photos-redis-1", &format!("--network shop --network-alias redis {PROJECT}=photos"), Some("80"))
        .container("papers-redis-1", &format!("--network shop --network-alias redis {PROJECT}=papers"), Some("80"))
        .container("runs-outer", "--network shop", None)
        .container("ends-outer", "--network shop --entrypoint sleep", None)
        .container("runs-inner", "--network back", None)
        .container("ends-inner", "--network back --entrypoint sleep", None)
        .after("engine wait ends-outer ends-inner");
    let result = lab.with_mistake(&application, |_| {
        let find = |client: &str, to: &str| -> Result<String, String> {
            let output = lab.run(&format!("cnm trace --json {client} {to} 2>&1 || true"))?;
            let report: Value = serde_json::from_str(&output).map_err(|_| output.clone())?;
            let finding = report["cause"]["text"].as_str().or(report["caveat"].as_str()).ok_or(output.clone())?;
            Ok(format!("{finding}; {}", report["cause"]["advice"]).replace(client, "CLIENT"))
        };
        for (place, to) in [
            ("outer", "postgres:5432"),
            ("outer", "wbe:80"),
            ("outer", "redis:80"),
            ("outer", "missing.example.com:443"),
            ("inner", "www.example.com:443"),
            ("inner", "web:80"),
            ("inner", "postgres:5432"),
        ] {
            assert_eq!(find(&format!("ends-{place}"), to)?, find(&format!("runs-{place}"), to)?, "{to}");
        }
        Ok(())
    });
    assert_eq!(result, Ok(()));
}

#[test]
fn has_the_findings_of_a_running_one_with_docker() {
    compare_with_running_twin(Engine::Docker);
}

#[test]
fn has_the_findings_of_a_running_one_with_podman() {
    compare_with_running_twin(Engine::Podman);
}

#[test]
fn gets_the_findings_about_the_services_and_options_of_cnms_networks() {
    let lab = Lab::start(Engine::Podman, HostKind::Plain);
    let application = Mistake::connecting("app", "web:80")
        .network("shop", "-d cnm-bridge")
        .network("back", "-d cnm-bridge")
        .network("strict", "-d cnm-bridge -o icc=false")
        .web("--network shop --network-alias api", "80")
        .container("idle", "--network shop --network-alias mixed", None)
        .container("busy", "--network shop --network-alias mixed", Some("80"))
        .container("store", "--network back --network-alias queue", Some("80"))
        .container("apart", "--network strict", Some("80"))
        .app("--network shop,strict --entrypoint sleep")
        .after("engine wait app");
    let result = lab.with_mistake(&application, |_| {
        for (to, words) in [
            ("api.vip.internal:80", "logs app"),
            ("mail.vip.internal:80", "the service mail has no replica"),
            ("queue.vip.internal:80", "the service queue in the network back"),
            ("mixed:80", "in idle"),
            ("apart:80", "icc=false"),
        ] {
            let output = lab.run(&format!("! cnm trace app {to} 2>&1"))?;
            assert!(output.contains(words), "{to}: {output}");
        }
        Ok(())
    });
    assert_eq!(result, Ok(()));
}

#[test]
fn is_compared_with_docker() {
    check(Engine::Docker);
}

#[test]
fn is_compared_with_podman() {
    check(Engine::Podman);
}
