//! Calls of all plugins of a network, as libcni makes them.

use serde_json::{Map, Value};

use crate::{Call, Host, Outcome, Plugins};

/// A network configuration list: the content of a `.conflist` file.
#[derive(Debug, Clone, PartialEq)]
pub struct Chain {
    list: Value,
    /// The plugins to call instead of the host's plugins.
    plugins: Option<Plugins>,
    /// The command that starts each plugin, if any.
    wrapper: &'static str,
}

/// What a runtime passes to the plugins for one attachment.
#[derive(Debug, Clone, PartialEq)]
pub struct RuntimeArguments {
    /// `CNI_CONTAINERID`.
    pub container: String,
    /// `CNI_IFNAME`.
    pub ifname: String,
    /// `CNI_NETNS`.
    pub netns: String,
    /// `CNI_ARGS`.
    pub args: String,
    /// The values of capabilities by name. Each plugin gets the capabilities that its configuration declares.
    pub capabilities: Value,
}

impl RuntimeArguments {
    /// Returns a copy with an empty `CNI_NETNS`: most runtimes call DEL after the container has ended.
    #[must_use]
    pub fn without_namespace(&self) -> Self {
        Self { netns: String::new(), ..self.clone() }
    }
}

impl Chain {
    /// Creates the chain from the JSON of a configuration list.
    #[must_use]
    pub fn new(list: Value) -> Self {
        Self { list, plugins: None, wrapper: "" }
    }

    /// Returns a copy that calls the plugins of another directory.
    #[must_use]
    pub fn with_plugins(&self, plugins: &Plugins) -> Self {
        Self { plugins: Some(plugins.clone()), ..self.clone() }
    }

    /// Returns a copy that starts each plugin through a command, such as `timeout 20`.
    #[must_use]
    pub fn with_wrapper(&self, wrapper: &'static str) -> Self {
        Self { wrapper, ..self.clone() }
    }

    /// Returns a copy with one more plugin, which is called after the others. `plugin` is its configuration.
    ///
    /// # Panics
    /// If the list has no plugins.
    #[must_use]
    pub fn with(&self, plugin: Value) -> Self {
        let mut chain = self.clone();
        chain.list["plugins"].as_array_mut().expect("a list of plugins").push(plugin);
        chain
    }

    /// Returns a copy with another `cniVersion`.
    #[must_use]
    pub fn version(&self, version: &str) -> Self {
        let mut chain = self.clone();
        chain.list["cniVersion"] = version.into();
        chain
    }

    /// Returns the name of the network.
    #[must_use]
    pub fn name(&self) -> &str {
        self.list["name"].as_str().unwrap_or_default()
    }

    /// Returns the `type` of each plugin in the chain.
    #[must_use]
    pub fn kinds(&self) -> Vec<String> {
        self.plugins().iter().map(kind).collect()
    }

    fn plugins(&self) -> Vec<Value> {
        self.list["plugins"].as_array().cloned().unwrap_or_default()
    }

    /// Returns the configuration for one plugin.
    fn input(&self, plugin: &Value, extra: &[(&str, Value)]) -> Vec<u8> {
        let mut conf = plugin.clone();
        conf["name"] = self.list["name"].clone();
        conf["cniVersion"] = self.list["cniVersion"].clone();
        for (key, value) in extra {
            conf[*key] = value.clone();
        }
        conf.to_string().into_bytes()
    }

    fn call_plugin<'h>(&self, host: &'h Host, verb: &str, plugin: &Value, extra: &[(&str, Value)]) -> Call<'h> {
        let call = host.call_plugin(&kind(plugin), verb).stdin(self.input(plugin, extra)).with_wrapper(self.wrapper);
        self.plugins.iter().fold(call, Call::with_plugins)
    }

    /// Calls one plugin for an attachment.
    #[track_caller]
    fn call(
        &self,
        host: &Host,
        verb: &str,
        plugin: &Value,
        at: &RuntimeArguments,
        previous: Option<&Value>,
    ) -> Outcome {
        let declared = plugin["capabilities"].as_object().into_iter().flatten();
        let wanted = declared.filter(|(_, wanted)| **wanted == Value::Bool(true)).map(|(name, _)| name);
        let given: Map<String, Value> =
            wanted.filter_map(|name| Some((name.clone(), at.capabilities.get(name)?.clone()))).collect();
        let mut extra = Vec::new();
        if !given.is_empty() {
            extra.push(("runtimeConfig", Value::Object(given)));
        }
        extra.extend(previous.map(|result| ("prevResult", result.clone())));
        let call = self.call_plugin(host, verb, plugin, &extra).container(&at.container).ifname(&at.ifname);
        call.netns(&at.netns).args(&at.args).run()
    }

    /// Runs ADD of all plugins. Returns the last result, which a runtime caches.
    ///
    /// # Errors
    /// Returns the outcome of the plugin that failed. A runtime then calls [`Chain::del`] without a result.
    #[track_caller]
    pub fn add(&self, host: &Host, at: &RuntimeArguments) -> Result<Value, Outcome> {
        let mut result = None;
        for plugin in self.plugins() {
            let outcome = self.call(host, "ADD", &plugin, at, result.as_ref());
            if !outcome.status.success() {
                return Err(outcome);
            }
            result = Some(outcome.result().0);
        }
        Ok(result.expect("a chain has a plugin"))
    }

    /// Runs CHECK of all plugins until one fails.
    ///
    /// # Errors
    /// Returns the outcome of the plugin that failed.
    #[track_caller]
    pub fn check(&self, host: &Host, at: &RuntimeArguments, result: &Value) -> Result<(), Outcome> {
        self.plugins()
            .iter()
            .try_for_each(|plugin| expect_silent_success(self.call(host, "CHECK", plugin, at, Some(result))))
    }

    /// Runs cnm's verb REPAIR of all plugins until one fails.
    ///
    /// # Errors
    /// Returns the outcome of the plugin that failed.
    #[track_caller]
    pub fn repair(&self, host: &Host, at: &RuntimeArguments, result: &Value) -> Result<(), Outcome> {
        self.plugins()
            .iter()
            .try_for_each(|plugin| expect_silent_success(self.call(host, "REPAIR", plugin, at, Some(result))))
    }

    /// Runs DEL of all plugins in reverse order until one fails. `result` is `None` after a failed ADD.
    ///
    /// # Errors
    /// Returns the outcome of the plugin that failed.
    #[track_caller]
    pub fn del(&self, host: &Host, at: &RuntimeArguments, result: Option<&Value>) -> Result<(), Outcome> {
        self.plugins()
            .iter()
            .rev()
            .try_for_each(|plugin| expect_silent_success(self.call(host, "DEL", plugin, at, result)))
    }

    /// Runs STATUS of all plugins until one fails.
    ///
    /// # Errors
    /// Returns the outcome of the plugin that failed.
    #[track_caller]
    pub fn status(&self, host: &Host) -> Result<(), Outcome> {
        let ask = |plugin: &Value| self.call_plugin(host, "STATUS", plugin, &[]).run();
        self.plugins().iter().try_for_each(|plugin| expect_silent_success(ask(plugin)))
    }

    /// Runs GC of all plugins until one fails. Like libcni 1.2.3, it sends `valid` under two JSON keys.
    ///
    /// # Errors
    /// Returns the outcome of the plugin that failed.
    #[track_caller]
    pub fn gc(&self, host: &Host, valid: &Value) -> Result<(), Outcome> {
        let extra = ["cni.dev/valid-attachments", "cni.dev/attachments"].map(|key| (key, valid.clone()));
        let ask = |plugin: &Value| self.call_plugin(host, "GC", plugin, &extra).run();
        self.plugins().iter().try_for_each(|plugin| expect_silent_success(ask(plugin)))
    }

    /// Checks that all plugins support the version of the list. podman and CRI-O ignore a network if one does not.
    ///
    /// # Panics
    /// If a plugin does not support the version.
    #[track_caller]
    pub fn assert_version_supported(&self, host: &Host) {
        for kind in self.kinds() {
            let call = host.call_plugin(&kind, "VERSION").netns("dummy").ifname("dummy").env("CNI_PATH", "dummy");
            let answer = call.stdin(format!(r#"{{"cniVersion":{}}}"#, self.list["cniVersion"])).run().succeeds();
            let supported = answer["supportedVersions"].as_array().cloned().unwrap_or_default();
            assert!(supported.contains(&self.list["cniVersion"]), "{kind}: {answer}");
        }
    }
}

fn kind(plugin: &Value) -> String {
    plugin["type"].as_str().unwrap_or_default().to_owned()
}

/// Turns the outcome of a call into a `Result`. A successful call must print nothing.
#[track_caller]
fn expect_silent_success(outcome: Outcome) -> Result<(), Outcome> {
    if !outcome.status.success() {
        return Err(outcome);
    }
    outcome.succeeds_silently();
    Ok(())
}
