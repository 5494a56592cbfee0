//! Installs the third-party software that the end-to-end tests need, before the first of them runs: no test then waits for a download, or shares
//! the processors with an installation.

use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::{ami, asterisk_chroot, clients, linux_ha, packages};

/// The error names all that the machine lacks and that cannot be installed. `purpose` is one of those of `tests/requirements`.
pub fn check_machine(purpose: &str) -> Result<()> {
    let mut script = Command::new("sh");
    script.args(["-c", include_str!("../requirements"), "requirements"]);
    script.arg(purpose).current_dir(pbx_testkit::repository());
    let output = script.output().context("check the machine")?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{}", said.trim_end());
    Ok(())
}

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
