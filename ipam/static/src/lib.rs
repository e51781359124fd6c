//! The IPAM plugin `static`: gives each container the addresses that the configuration or the runtime names. It stores
//! nothing, so it does not notice if two containers get the same address.

#![forbid(unsafe_code)]

mod conf;

use cni_protocol::{AddResult, AttachmentId, Code, Error, Plugin, Request};

/// The IPAM plugin `static`.
#[derive(Debug, Clone, Copy, Default)]
pub struct Static;

impl Plugin for Static {
    fn name(&self) -> &'static str {
        "static"
    }

    fn help(&self) -> &'static str {
        "static: gives each container fixed addresses. Its keys are in \"ipam\".\n\
         The container runtime can pass addresses, too:\n\
         \x20 CNI_ARGS           adds to the configured addresses: \"IP=10.1.2.3/24,fd00::3/64;GATEWAY=10.1.2.1\"\n\
         \x20 args.cni.ips       replaces the addresses from the configuration and from CNI_ARGS\n\
         \x20 runtimeConfig.ips  replaces all other addresses, including args.cni.ips"
    }

    fn add(&self, request: &Request) -> Result<AddResult, Error> {
        conf::parse(request)
    }

    fn del(&self, _request: &Request) -> Result<(), Error> {
        Ok(())
    }

    fn check(&self, request: &Request) -> Result<(), Error> {
        let wanted = conf::parse(request)?.ips;
        let previous = request.prev_result()?.ok_or_else(|| {
            Error::config("Required prevResult missing")
                .with_details("the container runtime must pass the result of ADD as prevResult")
        })?;
        for ip in wanted {
            let Some(previous_ip) =
                previous.ips.iter().find(|previous_ip| previous_ip.address.addr() == ip.address.addr())
            else {
                let msg = format!("static: the address {} is not in prevResult", ip.address);
                return Err(Error::new(Code::DRIFT, msg).with_details(
                    "the container was connected with other addresses; restart the container to apply this address",
                ));
            };
            // Compare the gateway only if one is configured. Without a configured gateway, the calling plugin, such as
            // `bridge`, may have chosen one itself.
            if ip.gateway.is_some() && previous_ip.gateway != ip.gateway {
                let address = ip.address.addr();
                let ifname = &request.ifname;
                let msg = format!("static: Failed to match addr {address} on interface {ifname}");
                return Err(Error::new(Code::DRIFT, msg).with_details(
                    "the gateway in prevResult differs from the configured gateway; restart the container to \
                     apply the configured one",
                ));
            }
        }
        Ok(())
    }

    fn gc(&self, _request: &Request, _valid: &[AttachmentId]) -> Result<(), Error> {
        Ok(())
    }

    fn status(&self, request: &Request) -> Result<(), Error> {
        conf::parse(request).map(drop)
    }
}

#[cfg(test)]
mod tests;
