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
const MINIO: &str = "server --address 127.0.0.1:9000 data";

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

    pub(super) fn of_minio(host: &Host, namespace: &Namespace) -> Result<Self> {
        let mut server = Self::new(host, namespace, PEER_VARIABLES.into_iter());
        let mut command = peer_command(host, namespace, "minio");
        server.processes.push(Process::spawn(command.args(MINIO.split(' ')).current_dir(host.path("")))?);
        server.with_bucket()
    }

    /// Its filer is running.
    pub(super) fn of_seaweedfs(host: &Host, namespace: &Namespace) -> Result<Self> {
        Self::new(host, namespace, PEER_VARIABLES.into_iter()).with_bucket()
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

    /// Runs in the host's directory. A shell reads the arguments, and may pass the output on.
    pub(crate) fn s5cmd(&self, arguments: &str) -> Result<String> {
        // SeaweedFS fails some PUTs while it creates its first volumes.
        let flags = "--endpoint-url $AWS_ENDPOINT_URL --numworkers 16 --retry-count 5";
        let mut command = clean_command(&self.host, self.neighbour, "sh");
        command.envs(self.variables.clone());
        self.host
            .run(command.arg("-c").arg(format!("s5cmd {flags} {arguments}")).current_dir(self.host.path("")))
    }
}

pub(super) fn peer_command(host: &Host, namespace: &Namespace, program: &str) -> Command {
    let mut command = clean_command(host, namespace.id(), program);
    command.envs(PEER_VARIABLES);
    command
}

/// The user's variables and files belong to other servers, so the command sees none of them.
fn clean_command(host: &Host, neighbour: i32, program: &str) -> Command {
    let mut command = Namespace::command_beside(neighbour, program);
    command.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
    command.env("HOME", host.path("")).env("AWS_REGION", "us-east-1");
    command
}
