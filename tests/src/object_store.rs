//! conda-forge's `SeaweedFS` as an S3 server in a network namespace, with one bucket and made-up credentials. It exits on drop.

use std::fs::{self, File};
use std::net::SocketAddrV4;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::cluster::wait_until;
use crate::netns::command_in;
use crate::progress::{output_of, tail};
use crate::{logs, tools};

/// The bucket that exists.
pub const BUCKET: &str = "pbx";
/// For `AWS_ACCESS_KEY_ID`.
pub const ACCESS_KEY: &str = "test-access-key";
/// For `AWS_SECRET_ACCESS_KEY`.
pub const SECRET_KEY: &str = "test-secret-key";
const TIMEOUT: Duration = Duration::from_secs(90);

/// The folder with `weed`, `age` and `age-keygen`.
pub fn programs() -> Result<PathBuf> {
    tools::from_conda_forge("seaweedfs-4.18", &["seaweedfs=4.18", "age"])
}

/// An S3 server, which keeps its objects while it is stopped.
#[derive(Debug)]
pub struct ObjectStore {
    server: Option<Child>,
    namespace: PathBuf,
    address: SocketAddrV4,
    folder: TempDir,
}

impl ObjectStore {
    /// Serves at `address`, whose port is below 55000, and returns when it takes objects. On the namespace's loopback it also takes the three next
    /// ports, and each of the four plus 10000.
    pub fn start(namespace: &Path, address: SocketAddrV4) -> Result<Self> {
        let folder = TempDir::with_prefix("pbxha-store-").context("make a folder")?;
        let identity = json!({
            "name": "pbx",
            "credentials": [{"accessKey": ACCESS_KEY, "secretKey": SECRET_KEY}],
            "actions": ["Admin", "Read", "List", "Write"],
        });
        let users = json!({"identities": [identity]}).to_string();
        fs::write(folder.path().join("s3.json"), users).context("write s3.json")?;
        let mut store = Self {
            server: None,
            namespace: namespace.to_owned(),
            address,
            folder,
        };
        store.start_again()?;
        Ok(store)
    }

    /// For `s3.endpoint`.
    pub fn endpoint(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Kills the server.
    pub fn stop(&mut self) -> Result<()> {
        let Some(mut server) = self.server.take() else {
            return Ok(());
        };
        server.kill().context("end the S3 server")?;
        server.wait().map(drop).context("end the S3 server")
    }

    /// The next start is in this namespace, which has the same address.
    pub fn move_to(&mut self, namespace: &Path) {
        namespace.clone_into(&mut self.namespace);
    }

    /// Starts a stopped server, and returns when it takes objects.
    pub fn start_again(&mut self) -> Result<()> {
        ensure!(self.server.is_none(), "the S3 server runs");
        let log = self.folder.path().join("log");
        let output = File::options().create(true).append(true).open(&log);
        let mut server = command_in(&self.namespace, "unshare");
        // Its parts talk through sockets in /tmp that are named by their ports alone. The mount may hide the program, so that is opened first.
        let script = r#"exec 3< "$1" && shift && mount --bind . /tmp && exec /proc/self/fd/3 "$@""#;
        server.args(["--mount", "sh", "-c", script, "sh"]);
        server.arg(programs()?.join("weed")).arg("server");
        server.args(["-dir=/tmp", "-ip=127.0.0.1", "-master.telemetry=false"]);
        server.args(["-master.peers=none", "-master.volumeSizeLimitMB=4096"]);
        server.args(["-volume.max=64", "-volume.minFreeSpace=0"]);
        server.args(["-s3", "-s3.config=/tmp/s3.json", "-s3.port.iceberg=0"]);
        server.arg(format!("-s3.ip.bind={}", self.address.ip()));
        for (part, port) in ["s3", "filer", "master", "volume"]
            .into_iter()
            .zip(self.address.port()..)
        {
            server.arg(format!("-{part}.port={port}"));
        }
        server.env("AWS_EC2_METADATA_DISABLED", "true");
        server.current_dir(self.folder.path());
        server.stderr(output.context("open the log")?);
        self.server = Some(server.spawn().context("start the S3 server")?);
        let waited = wait_until("the S3 server", TIMEOUT, || {
            std::thread::sleep(Duration::from_millis(200));
            // It exists after a restart.
            self.request("PUT", "", "").ok();
            Ok(self.put("probe", "probe").is_ok())
        });
        waited.with_context(|| tail(&log, 20))?;
        self.request("DELETE", "/probe", "").map(drop)
    }

    /// The names of the whole objects in a folder of the bucket, sorted, without catalogs. `prefix` may be empty.
    pub fn objects(&self, prefix: &str) -> Result<Vec<String>> {
        let mut curl = self.curl();
        curl.args(["-H", "Accept: application/json"]);
        let text = output_of(curl.arg(self.in_filer(&format!("{prefix}/?limit=10000"))))?;
        // A folder that does not exist has an empty answer.
        let listing: Value = serde_json::from_str(&text).unwrap_or_default();
        let entries = listing["Entries"].as_array().into_iter().flatten();
        let files = entries.filter(|entry| entry["FileSize"].as_u64() > Some(0));
        let mut names: Vec<String> = files
            .filter_map(|entry| Some(entry["FullPath"].as_str()?.rsplit('/').next()?.to_owned()))
            .filter(|name| !name.starts_with('.') && !name.ends_with(".catalog-1.json"))
            .collect();
        names.sort();
        Ok(names)
    }

    /// How many multipart uploads are neither completed nor aborted.
    pub fn open_uploads(&self) -> Result<usize> {
        let listing = self.request("GET", "?uploads=", "")?;
        Ok(listing.matches("<UploadId>").count())
    }

    /// Writes an object.
    pub fn put(&self, key: &str, text: &str) -> Result<()> {
        self.request("PUT", &format!("/{key}"), text).map(drop)
    }

    /// Saves an object as the file `to`.
    pub fn download(&self, key: &str, to: &Path) -> Result<()> {
        let mut curl = self.curl();
        output_of(curl.args(["--fail", "-o"]).arg(to).arg(self.in_filer(key))).map(drop)
    }

    fn request(&self, method: &str, path: &str, body: &str) -> Result<String> {
        let mut curl = self.curl();
        curl.args([
            "--fail",
            "-X",
            method,
            "--aws-sigv4",
            "aws:amz:us-east-1:s3",
        ]);
        curl.args(["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]);
        curl.args(["--user", &format!("{ACCESS_KEY}:{SECRET_KEY}")]);
        if !body.is_empty() {
            curl.args(["-H", "Content-Type: text/plain", "--data-raw", body]);
        }
        output_of(curl.arg(format!("{}/{BUCKET}{path}", self.endpoint())))
    }

    fn in_filer(&self, path: &str) -> String {
        let (port, path) = (self.address.port() + 1, path.trim_start_matches('/'));
        format!("http://127.0.0.1:{port}/buckets/{BUCKET}/{path}")
    }

    fn curl(&self) -> Command {
        let mut curl = command_in(&self.namespace, "curl");
        curl.args(["-sS", "--noproxy", "*", "--max-time", "30"]);
        curl
    }
}

impl Drop for ObjectStore {
    fn drop(&mut self) {
        self.stop().ok();
        logs::keep(&self.folder.path().join("log"), "object-store.log");
    }
}
