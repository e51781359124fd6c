//! What the declaration of a key says, and the macro that declares a plugin's keys.

use std::marker::PhantomData;

use derive_more::Display;

pub(super) use self::{DefaultValue::*, Safety::*, Scope::*};

/// Declares a plugin's keys: a constant [`Key`] for each, and their list `KEYS`. A key's doc comment is its help text.
///
/// `use macvlan::MTU;` adds a key that another plugin has declared.
macro_rules! declare_keys {
    (
        $(use $first:path;)*
        $($(#[doc = $help:literal])+ $name:ident: $type:ident = $declaration:expr; $(use $shared:path;)*)*
    ) => {
        $(pub use $first;)*
        $(
            $(#[doc = $help])+
            pub const $name: Key<types::$type> =
                Key::new(&Declaration { value_type: ValueType::$type, help: concat!($($help),+), ..$declaration });
            $(pub use $shared;)*
        )*
        pub(super) const KEYS: &[&Declaration] =
            &[$($first.declaration,)* $($name.declaration, $($shared.declaration,)*)*];
    };
}
pub(super) use declare_keys;

/// A plugin's configuration key. `T` is one of the [`types`], and determines the methods that read the key.
pub struct Key<T> {
    /// The name in the JSON object.
    pub name: &'static str,
    /// Everything that is declared about the key.
    pub declaration: &'static Declaration,
    value_type: PhantomData<T>,
}

impl<T> Key<T> {
    pub(super) const fn new(declaration: &'static Declaration) -> Self {
        Self { name: declaration.name, declaration, value_type: PhantomData }
    }
}

/// The type parameters of [`Key`], one for each [`ValueType`].
#[expect(missing_docs, reason = "`ValueType` describes them")]
pub mod types {
    pub struct Flag;
    pub struct Number;
    pub struct Bits;
    pub struct Text;
    pub struct Address;
    pub struct Subnet;
    pub struct List;
    pub struct Object;
}

/// The type of a key's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ValueType {
    /// `true` or `false`.
    Flag,
    /// A whole number.
    Number,
    /// A rate or burst in bits, which may exceed the range of `i64`.
    Bits,
    /// A string. The empty string counts as missing.
    Text,
    /// An IP address.
    Address,
    /// An IP address with a prefix length.
    Subnet,
    /// A JSON array.
    List,
    /// A JSON object.
    Object,
}

/// What applies if a key or an option is missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Display)]
pub enum DefaultValue {
    /// `true`.
    #[display("true")]
    On,
    /// `false`.
    #[display("false")]
    Off,
    /// This number.
    Integer(u16),
    /// This string.
    Word(&'static str),
    /// No fixed value. The Markdown describes what happens instead.
    Described(&'static str),
}

/// How a key decides who can reach the containers or read their packets. cnm reports such a key if it is misplaced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Safety {
    /// The containers are less protected if the key is ignored.
    Restricts,
    /// The key only gives more access, so ignoring it is safe.
    Opens,
}

/// Whether the hosts of an overlay must agree on an option of `cnm network create`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// All hosts must use the same value, and advertise it in the map `OverlayDefinition::options`. They do not
    /// advertise the option's default, which is this variant's field and can differ from the key's default.
    Cluster(DefaultValue),
    /// All hosts must use the same value. The option has its own field in `OverlayDefinition`, as `vni` does.
    Field,
    /// The hosts share a value in a field of `OverlayDefinition`. A host that joins the overlay inherits this value,
    /// unless its `/etc/cni/cnm.toml` has a default for the option. Only `mtu` has this scope.
    FieldWithHostDefault,
    /// Each host may use its own value, because the option depends on the host's setup, like `underlay`. Options that
    /// overlays do not support have this scope, too.
    Host,
    /// cnm refuses the option for every network, so hosts never compare it.
    Refused,
}

/// The drivers that have an option, if they differ from the drivers of the plugin's other options.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Drivers {
    /// Every driver.
    All,
    /// `overlay`, and `bridge` in both modes.
    WithVeth,
    /// `bridge`, also with `mode=unmanaged`.
    AnyBridge,
    /// `bridge` without `mode=unmanaged`.
    ManagedBridge,
    /// Only `overlay`.
    Overlay,
}

/// Everything that is declared about a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Declaration {
    /// The name in the JSON object.
    pub name: &'static str,
    /// The nested object that has the key, such as `ipam`. `None` if the key is in the plugin's own object.
    pub object: Option<&'static str>,
    /// The type of the value.
    pub value_type: ValueType,
    /// A more exact name of the type for readers, such as "list of subnets".
    pub type_name: Option<&'static str>,
    /// The allowed values, if the key is an enumeration.
    pub words: &'static [&'static str],
    /// What applies if the key is missing.
    pub default: DefaultValue,
    /// The key's meaning, in Markdown. Links are relative to `docs/reference/plugins`. The first sentence also
    /// describes the key's option.
    pub help: &'static str,
    /// Whether other projects' plugins of the same name ignore the key.
    pub only_cnm: bool,
    /// Whether a change in the network's file reaches running containers.
    pub is_live: bool,
    /// The value with which nothing is lost if the key is ignored. `None` if that value is the default.
    pub off_value: Option<DefaultValue>,
    /// `None` if the key does not concern safety.
    pub safety: Option<Safety>,
    /// The scope of the option `cnm network create -o` that sets the key. `None` if there is no such option.
    pub option: Option<Scope>,
    /// The option's names in Docker, podman and cnm. Errors show the first. Empty if it has only the key's name.
    pub option_names: &'static [&'static str],
    /// The drivers that have the option. `None` for the plugin's usual drivers.
    pub drivers: Option<Drivers>,
}

/// Begins a declaration. `declare_keys!` adds the type and the help, and each method sets the field of its name.
pub(super) const fn key(name: &'static str) -> Declaration {
    Declaration {
        name,
        object: None,
        value_type: ValueType::Text,
        type_name: None,
        words: &[],
        default: Described("none"),
        help: "",
        only_cnm: false,
        is_live: false,
        off_value: None,
        safety: None,
        option: None,
        option_names: &[],
        drivers: None,
    }
}

impl Declaration {
    /// Returns the name with its nested object, like `ipam.hostPrefix`.
    #[must_use]
    pub fn path(&self) -> String {
        self.object.map_or_else(|| self.name.to_owned(), |object| format!("{object}.{}", self.name))
    }

    pub(super) const fn object(self, object: &'static str) -> Self {
        Self { object: Some(object), ..self }
    }

    pub(super) const fn type_name(self, type_name: &'static str) -> Self {
        Self { type_name: Some(type_name), ..self }
    }

    pub(super) const fn words(self, words: &'static [&'static str]) -> Self {
        Self { words, ..self }
    }

    pub(super) const fn default(self, default: DefaultValue) -> Self {
        Self { default, ..self }
    }

    pub(super) const fn only_cnm(self) -> Self {
        Self { only_cnm: true, ..self }
    }

    pub(super) const fn live(self) -> Self {
        Self { is_live: true, ..self }
    }

    pub(super) const fn off_value(self, off_value: DefaultValue) -> Self {
        Self { off_value: Some(off_value), ..self }
    }

    pub(super) const fn safety(self, safety: Safety) -> Self {
        Self { safety: Some(safety), ..self }
    }

    pub(super) const fn option(self, scope: Scope) -> Self {
        Self { option: Some(scope), ..self }
    }

    pub(super) const fn option_names(self, option_names: &'static [&'static str]) -> Self {
        Self { option_names, ..self }
    }

    pub(super) const fn drivers(self, drivers: Drivers) -> Self {
        Self { drivers: Some(drivers), ..self }
    }
}
