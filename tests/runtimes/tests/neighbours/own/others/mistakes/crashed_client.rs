//! A client that has exited still has networks and names.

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

#[test]
fn is_compared_with_docker() {
    check(Engine::Docker);
}

#[test]
fn is_compared_with_podman() {
    check(Engine::Podman);
}
