//! Applies a remedy as a user would, from nothing but its text.

use super::Container;
use super::lab::Attempt;

pub(super) fn apply(attempt: &mut Attempt<'_>, advice: &str) -> Result<(), String> {
    let programs =
        ["docker", "podman", "cnm", "ip", "sysctl", "ufw", "iptables", "nft", "firewall-cmd", "kill", "nsenter"];
    if programs.contains(&advice.split(' ').next().unwrap_or_default()) {
        return attempt.run(advice);
    }
    if let Some((_, command)) = advice.split_once(", run: ") {
        return attempt.run(command);
    }
    if let Some((_, advice)) = advice.strip_prefix("only if you mean ").and_then(|rest| rest.split_once(": ")) {
        return apply(attempt, advice);
    }
    if let Some((first, second)) = advice.rsplit_once(", and connect to ") {
        apply(attempt, first)?;
        return apply(attempt, &format!("connect to {second}"));
    }

    // The words between backticks.
    let quoted = Vec::from_iter(advice.split('`').skip(1).step_by(2));
    let words = Vec::from_iter(advice.split([' ', ',']).filter(|word| !word.is_empty()));
    match words[..] {
        ["run" | "add", ..] => return attempt.run(quoted[0]),
        ["start", name, "in", "a", "bridge", "network", "too", ..] => {
            attempt.run("engine network create --subnet 10.71.0.0/24 plain")?;
            attempt.run(&format!("engine network connect --ip 10.71.0.9 plain {name}"))?;
            attempt.to = "10.71.0.9:80".into();
        }
        ["connect", "to", destination] => destination.clone_into(&mut attempt.to),
        ["use", "the", "name", name] | ["if", "you", "mean", name, ..] => {
            let (_, port) = attempt.to.rsplit_once(':').unwrap_or_default();
            attempt.to = format!("{name}:{port}");
        }
        _ => {
            attempt.remove_all()?;
            change_definitions(attempt, &words, &quoted).ok_or("this is no remedy that a user can follow")?;
            attempt.create_all()?;
        }
    }
    Ok(())
}

/// Applies a remedy that needs new containers or networks.
fn change_definitions(attempt: &mut Attempt<'_>, words: &[&str], quoted: &[&str]) -> Option<()> {
    match *words {
        ["create", "the", "network", name, "again", preposition, ..] => {
            let (_, options) = attempt.networks.iter_mut().find(|(network, _)| network == name)?;
            remove_option(options, quoted[0].split(' ').next()?);
            if preposition == "with" {
                *options += &format!(" {}", quoted[0].replace("UNUSED_ADDRESS", "198.51.100.99"));
            }
        }
        ["create", name, "again", "with", ..] => {
            let options = &mut find_container(attempt, name)?.options;
            if let Some(old) = quoted.get(1) {
                *options = options.replace(old, "");
            }
            *options += &format!(" {}", quoted[0]);
        }
        ["create", name, "again", "without", ..] => {
            remove_option(&mut find_container(attempt, name)?.options, quoted[0])
        }
        ["let", "the", "server", "listen", "on", address, ..]
        | ["let", "the", "host's", "server", "listen", "on", address, ..] => {
            let has_host_server = attempt.host_server.is_some();
            let old = if has_host_server {
                &mut attempt.host_server
            } else {
                &mut find_container(attempt, "web")?.listens_on
            };
            *old = Some(format!("{address}:{}", old.as_ref()?.rsplit(':').next()?));
        }
        ["start", first, "and", second, "in", "a", "network", "without", "that", "option"] => {
            attempt.networks.push(("plain".into(), String::new()));
            find_container(attempt, first)?.options = "--network plain".into();
            find_container(attempt, second)?.options = "--network plain".into();
        }
        ["start", name, "in", "a", "network", "that", "is", "not", "internal", ..] => {
            attempt.networks.push(("plain".into(), String::new()));
            let options = &mut find_container(attempt, name)?.options;
            *options = options.replace("--network none", "") + " --network plain";
        }
        _ => return None,
    }
    Some(())
}

fn find_container<'a>(attempt: &'a mut Attempt<'_>, name: &str) -> Option<&'a mut Container> {
    attempt.containers.iter_mut().find(|container| container.name == name)
}

/// Removes an option and its value.
fn remove_option(options: &mut String, option: &str) {
    let mut words = Vec::from_iter(options.split_whitespace());
    if let Some(index) = words.iter().position(|word| *word == option) {
        words.drain(index..index + 2);
    }
    *options = words.join(" ");
}
