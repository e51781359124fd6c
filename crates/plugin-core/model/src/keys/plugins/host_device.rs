//! The keys of the plugin `host-device`.

use crate::keys::declaration::*;

declare_keys! {
    /// The interface's name.
    DEVICE: Text = key("device");
    /// The interface's MAC address.
    HWADDR: Text = key("hwaddr");
    /// The device's directory in sysfs, as an absolute path that begins with `/sys/devices/`.
    KERNEL_PATH: Text = key("kernelpath");
    /// The device's PCI address, like `0000:03:00.1`.
    PCI_BUS_ID: Text = key("pciBusID");
    /// Declares that a [DPDK program](#dpdk) drives the device from user space. Not needed with a PCI address.
    DPDK_MODE: Flag = key("DPDKMode").default(Off);
    /// Gives the container the [addresses and routes](#the-devices-own-addresses) that the device has on the host.
    USE_INTERFACE_NETWORK: Flag = key("useInterfaceNetwork").default(Off);
}
