//! A client that has exited cannot send a probe, so the trace points to its logs.

use super::{Engine, HostKind, Lab, Mistake};

fn check(engine: Engine) {
    let lab = Lab::start(engine, HostKind::Plain);
    let application = Mistake::connecting("app", "web:80")
        .network("shop", "")
        .web("--network shop", "80")
        // `sleep` takes the lab's command for an invalid number.
        .app("--network shop --entrypoint sleep")
        .after("engine wait app");
    let result = lab.with_mistake(&application, |_| {
        let output = lab.run("! cnm trace app web:80 2>&1")?;
        assert!(output.contains("logs app") && output.contains("exited with status 1"), "{output}");
        Ok(())
    });
    assert_eq!(result, Ok(()));
}

#[test]
fn is_named_with_docker() {
    check(Engine::Docker);
}

#[test]
fn is_named_with_podman() {
    check(Engine::Podman);
}
