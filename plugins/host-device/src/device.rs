//! Finds the host interface that `host-device` moves into a container: by name, MAC address, sysfs path or PCI address.

use std::fs;
use std::path::{Path, PathBuf};

use cni_protocol::{Error, Request};
use model::configuration::any_link_name;
use model::keys::host_device as keys;
use model::{Host, Mac};

const PCI_DEVICES: &str = "/sys/bus/pci/devices";
const AUXILIARY_DEVICES: &str = "/sys/bus/auxiliary/devices";
const ALL_DEVICES: &str = "/sys/devices/";

/// Kernel drivers that hand a network card to a userspace program (DPDK).
const DPDK_DRIVERS: [&str; 3] = ["vfio-pci", "uio_pci_generic", "igb_uio"];

/// How a configuration names an interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Device {
    Name(String),
    Mac(Mac),
    /// Directory of a device in `/sys`.
    Directory(PathBuf),
    Pci(String),
}

impl Device {
    /// Parses the keys that select the device. As in the reference plugin, the first key that is set wins: `device`,
    /// `hwaddr`, `kernelpath`, `pciBusID`.
    ///
    /// If the runtime passes `runtimeConfig.deviceID`, that value replaces `pciBusID`. It is either a PCI address, or
    /// the name of a device on the kernel's auxiliary bus.
    pub(crate) fn of_request(request: &Request) -> Result<Self, Error> {
        let conf = request.conf();
        let id = request.runtime_config()?.map_or(Ok(None), |runtime| runtime.text("deviceID"))?;
        let mut pci = keys::PCI_BUS_ID.get(&conf)?;
        let mut auxiliary = None;
        if let Some(id) = id {
            refuse_path("runtimeConfig.deviceID", id)?;
            if Path::new(PCI_DEVICES).join(id).exists() {
                pci = Some(id);
            } else if Path::new(AUXILIARY_DEVICES).join(id).exists() {
                pci = None;
                auxiliary = Some(id);
            } else {
                let msg = format!("runtime config DeviceID {id} not found or unsupported");
                return Err(Error::config(msg)
                    .with_details(format!("it must be a device in {PCI_DEVICES} or {AUXILIARY_DEVICES}")));
            }
        }

        let mac = keys::HWADDR.get(&conf)?;
        let directory = keys::KERNEL_PATH.get(&conf)?;
        if let Some(name) = any_link_name(&conf, &keys::DEVICE)? {
            return Ok(Self::Name(name.to_owned()));
        }
        if let Some(text) = mac {
            return text.parse().map(Self::Mac).map_err(|error| conf.invalid_value(keys::HWADDR.name, error));
        }
        if let Some(directory) = directory {
            if !directory.starts_with(ALL_DEVICES) || directory.split('/').any(|part| part == "..") {
                let what = format!("kernel device path must be absolute and begin with {ALL_DEVICES}");
                return Err(conf.invalid_value(keys::KERNEL_PATH.name, what));
            }
            return Ok(Self::Directory(directory.into()));
        }
        if let Some(address) = pci {
            refuse_path(keys::PCI_BUS_ID.name, address)?;
            return Ok(Self::Pci(address.to_owned()));
        }
        auxiliary.map(|id| Self::Directory(Path::new(AUXILIARY_DEVICES).join(id))).ok_or_else(|| {
            Error::config("specify either \"device\", \"hwaddr\", \"kernelpath\" or \"pciBusID\"")
                .with_details("or let the runtime choose the device: add the capability `deviceID`")
        })
    }

    /// Returns whether the card is bound to a DPDK driver, so that the kernel has no interface for it. `None` if the
    /// configuration does not name a PCI device.
    pub(crate) fn has_dpdk_driver(&self) -> Option<bool> {
        let Self::Pci(address) = self else { return None };
        let driver = fs::read_link(Path::new(PCI_DEVICES).join(address).join("driver")).unwrap_or_default();
        Some(driver.file_name().is_some_and(|name| DPDK_DRIVERS.iter().any(|known| name == *known)))
    }

    /// Finds the device on the host, and returns its interface name.
    pub(crate) fn find(&self, host: &dyn Host) -> Result<String, Error> {
        let missing = |what: String| {
            Error::internal(format!("failed to find host device: {what}"))
                .with_details("the interface does not exist, or another container has it; see: ip link show")
        };
        match self {
            // Accept the name even if the host has no such interface, because the device may be there under another
            // name. The kernel can rename a device when it moves the device back from a deleted namespace. Later in
            // ADD, the crate `lifecycle` finds such a device and restores its name.
            Self::Name(name) => Ok(name.clone()),
            Self::Mac(mac) => {
                let link = host.links()?.into_iter().find(|link| link.mac == Some(*mac));
                link.map(|link| link.name).ok_or_else(|| missing(format!("no interface has the MAC address {mac}")))
            }
            Self::Directory(directory) => first_entry(&directory.join("net"))
                .ok_or_else(|| missing(format!("no interface in {}", directory.display()))),
            Self::Pci(address) => {
                let directory = Path::new(PCI_DEVICES).join(address);
                // Virtio cards have their `net` directory one level deeper, in `virtioN`.
                let entries = fs::read_dir(&directory).into_iter().flatten().flatten().map(|entry| entry.path());
                let virtio = entries
                    .filter(|path| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("virtio")));
                let mut directories = std::iter::once(directory.clone()).chain(virtio);
                let name = directories.find_map(|directory| first_entry(&directory.join("net")));
                name.ok_or_else(|| missing(format!("the PCI device {address} has no interface on the host")))
            }
        }
    }
}

/// Refuses a device name that would escape its sysfs directory when it is used in a path.
fn refuse_path(key: &str, name: &str) -> Result<(), Error> {
    if name.contains('/') || name == "." || name == ".." {
        return Err(Error::config(format!("{key}: expected the name of a device, got {name:?}")));
    }
    Ok(())
}

/// Returns the name that sorts first among a directory's entries.
fn first_entry(directory: &Path) -> Option<String> {
    let entries = fs::read_dir(directory).ok()?.flatten();
    entries.filter_map(|entry| entry.file_name().into_string().ok()).min()
}
