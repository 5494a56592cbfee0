//! Installs the third-party software that the end-to-end tests need, before the first of them runs: no test then waits for a download, or shares
//! the processors with an installation.

use anyhow::Result;

use crate::{ami, asterisk_chroot, clients, linux_ha, packages};

/// Debian's packages, Asterisk and the clients. Quick when all are there.
pub fn install() -> Result<()> {
    packages::ensure(&[
        packages::ARPING,
        packages::ASTERISK_CHROOT,
        packages::BALANCER,
        packages::BGP,
        packages::BROWSER,
        packages::CLUSTER,
        packages::COMPILER,
        packages::DATABASES,
        packages::FAKETIME,
        packages::FENCE,
        packages::LINPHONE,
        packages::MAIL_AND_CAPTURE,
        packages::MANUAL,
        packages::NAME_SERVER,
        packages::NETWORK_FAULTS,
        packages::PUSH,
        packages::SIP_LOAD,
        packages::SOFTPHONE,
        linux_ha::CLIENTS,
    ])?;
    asterisk_chroot::image_root()?;
    crate::images::nft::files(crate::images::Architecture::NATIVE)?;
    crate::systemd_server::layer()?;
    linux_ha::compile_c_client()?;
    clients::python("")?;
    clients::node("")?;
    clients::jssip()?;
    clients::sip_js()?;
    clients::pjsip_phone()?;
    clients::asyncari()?;
    clients::debian("fail2ban")?;
    crate::release_folder::Registry::program()?;
    clients::debian("prometheus")?;
    crate::object_store::programs()?;
    ami::third_party_clients::install()
}
