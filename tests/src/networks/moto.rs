//! moto, an imitation of AWS's API, on the router's loopback: a VPC with an interface for each node, and an Elastic IP.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddrV4, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::{Daemon, NODES, PUBLIC};
use crate::clients;
use crate::cluster::wait_until;
use crate::netns::{Host, run_in};

const ADDRESS: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::LOCALHOST, 5000);
/// moto takes service and region from this header, and checks no signature.
const AUTHORIZATION: &str = "AWS4-HMAC-SHA256 Credential=testing/20000101/eu-central-1/ec2/aws4_request, SignedHeaders=host, Signature=0";
const TIMEOUT: Duration = Duration::from_mins(2);

/// The running server.
#[derive(Debug)]
pub(super) struct Moto {
    router: Host,
    /// The ID of the Elastic IP.
    pub(super) allocation: String,
    /// The ID of each node's interface.
    pub(super) interfaces: Vec<String>,
    _daemon: Daemon,
}

impl Moto {
    pub(super) fn start(name: &str, router: &Host) -> Result<Self> {
        let mut command = router.command("env");
        command.args(["-i", "MOTO_EC2_LOAD_DEFAULT_AMIS=false"]);
        command.arg("AWS_EC2_METADATA_DISABLED=true");
        command.arg(clients::moto()?);
        command.args(["--host", "127.0.0.1", "--port", &ADDRESS.port().to_string()]);
        let mut moto = Self {
            router: router.clone(),
            allocation: String::new(),
            interfaces: Vec::new(),
            _daemon: Daemon::start(&format!("{name}-moto"), &mut command)?,
        };
        wait_until("moto", TIMEOUT, || Ok(moto.holder().is_ok()))?;
        let vpc = moto.create("CreateVpc&CidrBlock=10.0.0.0/16", "vpcId")?;
        let subnet = format!("CreateSubnet&VpcId={vpc}&CidrBlock=10.0.0.0/20");
        let subnet = moto.create(&subnet, "subnetId")?;
        for address in NODES {
            let action =
                format!("CreateNetworkInterface&SubnetId={subnet}&PrivateIpAddress={address}");
            let interface = moto.create(&action, "networkInterfaceId")?;
            moto.interfaces.push(interface);
        }
        let allocate = format!("AllocateAddress&Domain=vpc&Address={PUBLIC}");
        moto.allocation = moto.create(&allocate, "allocationId")?;
        Ok(moto)
    }

    /// The node whose interface has the Elastic IP.
    pub(super) fn holder(&self) -> Result<Option<usize>> {
        let (status, addresses) = self.call("Action=DescribeAddresses&Version=2016-11-15")?;
        ensure!(status == 200, "moto answered {status}: {addresses}");
        Ok(self.interfaces.iter().position(|id| addresses.contains(id)))
    }

    /// Sends a request of EC2's Query API; returns status and body.
    pub(super) fn call(&self, form: &str) -> Result<(u16, String)> {
        let mut stream = run_in(&self.router.path(), || TcpStream::connect(ADDRESS))??;
        stream.set_read_timeout(Some(TIMEOUT))?;
        let request = format!(
            "POST / HTTP/1.0\r\nHost: {ADDRESS}\r\nAuthorization: {AUTHORIZATION}\r\n\
             Content-Type: application/x-www-form-urlencoded\r\nContent-Length: {}\r\n\r\n{form}",
            form.len()
        );
        stream.write_all(request.as_bytes())?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        let (head, body) = answer.split_once("\r\n\r\n").context("no answer")?;
        let status = head.split(' ').nth(1).context("no status")?;
        Ok((status.parse()?, body.into()))
    }

    /// Returns the text of the answer's element `id`.
    fn create(&self, action: &str, id: &str) -> Result<String> {
        let (_, body) = self.call(&format!("Action={action}&Version=2016-11-15"))?;
        let rest = body.split(&format!("<{id}>")).nth(1);
        let text = rest.and_then(|rest| rest.split('<').next());
        Ok(text.with_context(|| format!("{action}: {body}"))?.into())
    }
}
