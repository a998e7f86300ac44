//! An S3 server with an empty bucket, in the network namespace of its target, and `s5cmd` as its client.

use super::Cluster;
use crate::Result;
use crate::host::{Host, Namespace, Process};
use std::fs;
use std::process::Command;
use std::time::Duration;

const PEER_VARIABLES: [(&str, &str); 6] = [
    ("AWS_ENDPOINT_URL", "http://127.0.0.1:9000"),
    ("AWS_ACCESS_KEY_ID", "benchmark"),
    ("AWS_SECRET_ACCESS_KEY", "benchmark-secret"),
    ("MINIO_ROOT_USER", "benchmark"),
    ("MINIO_ROOT_PASSWORD", "benchmark-secret"),
    ("MINIO_UPDATE", "off"),
];
const MINIO: [&str; 1] = ["server --address 127.0.0.1:9000 data"];
const SEAWEEDFS: [&str; 5] = [
    "master -ip=127.0.0.1 -mdir=. -peers=none -defaultReplication=001 -volumeSizeLimitMB=1024 -telemetry=false",
    "volume -ip=127.0.0.1 -port=8081 -dir=. -max=100 -master=127.0.0.1:9333",
    "volume -ip=127.0.0.1 -port=8082 -dir=. -max=100 -master=127.0.0.1:9333",
    "volume -ip=127.0.0.1 -port=8083 -dir=. -max=100 -master=127.0.0.1:9333",
    "filer -ip=127.0.0.1 -master=127.0.0.1:9333 -localSocket=filer.sock -s3 -s3.port=9000 -s3.localSocket=s3.sock",
];
/// It precedes that of a real SeaweedFS on this computer.
const FILER_SETTINGS: &str = "[leveldb2]\nenabled = true\ndir = \"store\"\n";

#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum Peer {
    Minio,
    SeaweedFs,
}

pub(crate) struct S3Server {
    pub(crate) processes: Vec<Process>,
    /// A process in the server's namespace.
    neighbour: i32,
    variables: Vec<(String, String)>,
    host: Host,
}

impl S3Server {
    pub(super) fn of_cluster(cluster: &Cluster) -> Result<Self> {
        let mut command = cluster.program(&cluster.namespace, &cluster.build.s3_binary(), "up");
        let mut process = Process::spawn(&mut command)?;
        cluster.host.wait_until("the S3 server is ready", || {
            process.check_running()?;
            Ok(process.output()?.contains("AWS_ENDPOINT_URL"))
        })?;
        let output = process.output()?;
        let variables = output.lines().filter_map(|line| line.strip_prefix("export ")?.split_once('='));
        let mut server = Self::new(&cluster.host, &cluster.namespace, variables);
        server.processes.push(process);
        server.with_bucket()
    }

    pub(super) fn of_peer(host: &Host, peer: Peer, namespace: &Namespace) -> Result<Self> {
        let mut server = Self::new(host, namespace, PEER_VARIABLES.into_iter());
        let (program, commands) = match peer {
            Peer::Minio => ("minio", &MINIO[..]),
            Peer::SeaweedFs => ("weed", &SEAWEEDFS[..]),
        };
        for (number, arguments) in commands.iter().enumerate() {
            let directory = host.path(format!("server-{number}"));
            fs::create_dir(&directory)?;
            fs::write(directory.join("filer.toml"), FILER_SETTINGS)?;
            let mut command = server.command(program);
            server.processes.push(Process::spawn(command.args(arguments.split(' ')).current_dir(directory))?);
        }
        server.with_bucket()
    }

    fn new<'a>(
        host: &Host,
        namespace: &Namespace,
        variables: impl Iterator<Item = (&'a str, &'a str)>,
    ) -> Self {
        let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        Self { processes: Vec::new(), neighbour: namespace.id(), variables, host: host.clone() }
    }

    /// A server may create a bucket before it can store an object.
    fn with_bucket(mut self) -> Result<Self> {
        fs::write(self.host.path("first"), "first")?;
        let host = self.host.clone();
        for arguments in ["mb s3://bench", "cp first s3://bench/first"] {
            host.wait_until(&format!("`s5cmd {arguments}` works"), || {
                self.processes.iter_mut().try_for_each(Process::check_running)?;
                host.sleep(Duration::from_millis(200))?;
                Ok(self.s5cmd(arguments).is_ok())
            })?;
        }
        Ok(self)
    }

    /// The user's variables and files belong to other servers, so the command sees none of them.
    fn command(&self, program: &str) -> Command {
        let mut command = Namespace::command_beside(self.neighbour, program);
        command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
        command.env("HOME", self.host.path("")).env("AWS_REGION", "us-east-1").envs(self.variables.clone());
        command
    }

    /// Runs in the host's directory. A shell reads the arguments, and may pass the output on.
    pub(crate) fn s5cmd(&self, arguments: &str) -> Result<String> {
        // SeaweedFS fails some PUTs while it creates its first volumes.
        let flags = "--endpoint-url $AWS_ENDPOINT_URL --numworkers 16 --retry-count 5";
        let mut command = self.command("sh");
        self.host
            .run(command.arg("-c").arg(format!("s5cmd {flags} {arguments}")).current_dir(self.host.path("")))
    }
}
