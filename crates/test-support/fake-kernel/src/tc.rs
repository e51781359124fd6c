//! Queueing disciplines, classes and filters. They are only stored: no packets are sent here.

use model::{IngressQdisc, KernelFeature, LinkName, QdiscChange, Qdiscs, RootQdisc};

use crate::device::{Device, NsId};
use crate::fake_kernel::KernelState;
use crate::refusal::Refusal;
use crate::{EEXIST, EINVAL, ENODEV, ENOENT};

/// Error texts of Linux for kinds that it does not have.
const UNKNOWN_DISCIPLINE: &str = "Specified qdisc kind is unknown";
const UNKNOWN_CLASSIFIER: &str = "TC classifier not found";
const UNKNOWN_ACTION: &str = "Failed to load TC action module";

impl KernelState {
    /// Changes a queueing discipline, class or filter of a link.
    pub(crate) fn traffic(&mut self, ns: NsId, name: &LinkName, change: &QdiscChange) -> Result<(), Refusal> {
        let index = self.namespaces.get(&ns).and_then(|namespace| namespace.find(name)).ok_or((ENODEV, ""))?;
        let needed: &[(KernelFeature, &'static str)] = match change {
            QdiscChange::CreateTbf(_) => &[(KernelFeature::Tbf, UNKNOWN_DISCIPLINE)],
            QdiscChange::CreateHtb(_) => &[(KernelFeature::Htb, UNKNOWN_DISCIPLINE)],
            QdiscChange::CreateIngress => &[(KernelFeature::Ingress, UNKNOWN_DISCIPLINE)],
            QdiscChange::CreateFilter(_) => &[(KernelFeature::U32, UNKNOWN_CLASSIFIER)],
            QdiscChange::Redirect(_) | QdiscChange::RedirectInClsact(_) => {
                &[(KernelFeature::U32, UNKNOWN_CLASSIFIER), (KernelFeature::Mirred, UNKNOWN_ACTION)]
            }
            QdiscChange::CreateClass(_)
            | QdiscChange::CreateBfifo(..)
            | QdiscChange::DeleteRedirect
            | QdiscChange::DeleteTbf
            | QdiscChange::DeleteHtb
            | QdiscChange::DeleteIngress => &[],
        };
        if let Some((_, text)) = needed.iter().find(|(feature, _)| self.missing_features.contains(feature)) {
            return Err((ENOENT, text));
        }
        if let QdiscChange::Redirect(to) | QdiscChange::RedirectInClsact(to) = change
            && self.device(ns, *to).is_none()
        {
            let ingress = self.device(ns, index).is_some_and(|device| device.qdiscs.ingress.is_some());
            return Err(if ingress { (ENODEV, "") } else { (EINVAL, "") });
        }
        self.device_mut(ns, index).map_or(Err((ENODEV, "")), |device| device.apply_traffic(change))
    }

    /// Clears the target of filters that redirect packets to a deleted link.
    pub(crate) fn clear_redirects(&mut self, ns: NsId, to: u32) {
        let devices = self.namespaces.get_mut(&ns).into_iter().flat_map(|namespace| namespace.devices.values_mut());
        for ingress in devices.filter_map(|device| device.qdiscs.ingress.as_mut()) {
            if ingress.redirect == Some(to) {
                ingress.redirect = Some(0);
            }
        }
    }
}

impl Device {
    fn apply_traffic(&mut self, change: &QdiscChange) -> Result<(), Refusal> {
        let Qdiscs { root, ingress } = &mut self.qdiscs;
        match change {
            QdiscChange::CreateTbf(bucket) => set_root(root, RootQdisc::Tbf(*bucket)),
            QdiscChange::CreateHtb(default) => {
                set_root(root, RootQdisc::Htb { default: *default, classes: Vec::new(), filters: Vec::new() })
            }
            QdiscChange::CreateClass(class) => match root {
                RootQdisc::Htb { classes, .. } if classes.iter().any(|other| other.minor == class.minor) => {
                    Err((EEXIST, ""))
                }
                RootQdisc::Htb { classes, .. } => {
                    classes.push(*class);
                    classes.sort_by_key(|class| class.minor);
                    Ok(())
                }
                RootQdisc::Default | RootQdisc::Tbf(_) | RootQdisc::Other(_) => Err((EINVAL, "")),
            },
            QdiscChange::CreateBfifo(minor, _) => match root {
                RootQdisc::Htb { classes, .. } if classes.iter().any(|class| class.minor == *minor) => Ok(()),
                RootQdisc::Htb { .. } => Err((ENOENT, "")),
                RootQdisc::Default | RootQdisc::Tbf(_) | RootQdisc::Other(_) => Err((ENOENT, "")),
            },
            QdiscChange::CreateFilter(selector) => match root {
                RootQdisc::Htb { filters, .. } => {
                    filters.push(*selector);
                    // The filters for IPv6 have the higher priority.
                    filters.sort_by_key(|selector| matches!(selector.subnet, ipnet::IpNet::V4(_)));
                    Ok(())
                }
                RootQdisc::Default | RootQdisc::Tbf(_) | RootQdisc::Other(_) => Err((EINVAL, "")),
            },
            QdiscChange::CreateIngress if ingress.is_some() => Err((EEXIST, "")),
            QdiscChange::CreateIngress => {
                *ingress = Some(IngressQdisc { kind: "ingress".into(), ..IngressQdisc::default() });
                Ok(())
            }
            QdiscChange::DeleteRedirect => {
                ingress.as_mut().and_then(|ingress| ingress.redirect.take()).map(drop).ok_or((ENOENT, ""))
            }
            // A `clsact` has no filters at the parent of a qdisc `ingress`.
            QdiscChange::Redirect(_) if ingress.as_ref().is_some_and(|ingress| ingress.kind == "clsact") => {
                Err((EINVAL, ""))
            }
            QdiscChange::Redirect(to) | QdiscChange::RedirectInClsact(to) => match ingress {
                // A second filter is no error. The first one redirects the packets.
                Some(ingress) => {
                    ingress.redirect.get_or_insert(*to);
                    Ok(())
                }
                None => Err((EINVAL, "")),
            },
            QdiscChange::DeleteTbf => clear(root, |root| matches!(root, RootQdisc::Tbf(_))),
            QdiscChange::DeleteHtb => clear(root, |root| matches!(root, RootQdisc::Htb { .. })),
            QdiscChange::DeleteIngress => match ingress.take_if(|ingress| ingress.kind == "ingress") {
                Some(_) => Ok(()),
                None if ingress.is_some() => Err((EINVAL, "")),
                None => Err((ENOENT, "")),
            },
        }
    }
}

/// Creates the root queueing discipline. `EEXIST` if the link has one.
fn set_root(root: &mut RootQdisc, wanted: RootQdisc) -> Result<(), Refusal> {
    if *root != RootQdisc::Default {
        return Err((EEXIST, ""));
    }
    *root = wanted;
    Ok(())
}

/// Deletes the root queueing discipline if `is_expected` returns `true` for it.
fn clear(root: &mut RootQdisc, is_expected: impl Fn(&RootQdisc) -> bool) -> Result<(), Refusal> {
    if *root == RootQdisc::Default {
        return Err((ENOENT, ""));
    }
    if !is_expected(root) {
        return Err((EINVAL, ""));
    }
    *root = RootQdisc::Default;
    Ok(())
}
