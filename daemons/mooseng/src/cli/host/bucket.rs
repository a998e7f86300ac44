//! `mooseng disk bucket add` and `rm`: let this host's chunk server serve a bucket, or end that.

use crate::cli::client::{parse_subcommand, run_client};
use crate::cli::failure::{CliError, Result};
use crate::cli::host::{BucketFile, HostFiles, disk_files, failure_at, give_to_chunk_server, sync_ancestors};
use crate::cli::output::{escaped, print_line, surface};
use crate::cli::process::create_dir;
use crate::credentials::write_secret;
use crate::s3::{S3Access, S3Bucket, S3Secret};
use clap::{ArgMatches, Args, ValueHint};
use mooseng_admin::call;

use mooseng_admin::consent::Consent;
use mooseng_admin::context::ClientSettings;
use mooseng_admin::disks::label_names;
use mooseng_admin::leader::Leader;
use mooseng_admin::words::human_size;
use mooseng_chunk::BucketIdentity;
use mooseng_core::env::{Bucket, BucketError};
use mooseng_core::id::ClusterId;
use mooseng_core::label::Label;
use mooseng_machine::RealEnv;
use mooseng_meta_state::hosts::chunk_process;
use mooseng_net::buckets::BUCKETS_MAX;
use mooseng_net::proto::admin::{AdminClient, SetBucketRequest};
use mooseng_net::proto::buckets::{BucketServerHealth, BucketState};
use mooseng_net::proto::cluster::{ClusterClient, StatusReply, StatusRequest};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::PathBuf;
use std::time::Duration;

/// For the requests to the object store, and again until the chunk server serves the bucket.
const WAIT_MAX: Duration = Duration::from_secs(30);
const POLL_PAUSE: Duration = Duration::from_millis(200);
const SECRET_BYTES_MAX: u64 = 64 << 10;

/// Stop serving a bucket on this host; its objects stay
#[derive(Args)]
pub(in crate::cli) struct BucketOptions {
    /// The name by which a stage chooses the bucket, as in on=LABEL
    #[arg(value_parser = mooseng_admin::actions::host::label::own_label)]
    label: Label,
    /// As for `host join`
    #[arg(long, value_name = "DIRECTORY", value_hint = ValueHint::DirPath)]
    root: Option<PathBuf>,
    /// For chunk servers without a host: the directory of their setting `buckets`
    #[arg(long, value_name = "DIRECTORY", value_hint = ValueHint::DirPath, conflicts_with = "root")]
    directory: Option<PathBuf>,
    #[command(flatten)]
    consent: Consent,
}

/// Let this host serve an S3 bucket for cold data, or give it a new secret
#[derive(Args)]
pub(in crate::cli) struct AddBucketOptions {
    #[command(flatten)]
    bucket: BucketOptions,
    /// An existing bucket, and a prefix that only this cluster uses: s3://BUCKET/PREFIX
    url: String,
    /// A file with the lines `aws_access_key_id = ID` and `aws_secret_access_key = KEY`
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    secret: PathBuf,
    /// The object store, such as https://s3.example.com [default: Amazon S3]
    #[arg(long, value_name = "URL")]
    endpoint: Option<String>,
    /// The bucket's region at its provider
    #[arg(long, value_name = "NAME", default_value = "us-east-1")]
    s3_region: String,
}

/// The chunk servers that a command changes.
struct Target {
    env: RealEnv,
    leader: Leader,
    directory: PathBuf,
    /// `None` without a host. Any server may then use the directory.
    server: Option<u64>,
}

impl Target {
    fn file(&self, label: Label) -> PathBuf {
        self.directory.join(format!("{label}.toml"))
    }

    fn includes(&self, server: &BucketServerHealth) -> bool {
        self.server.is_none_or(|own| own == server.server)
    }

    async fn status(&mut self) -> Result<StatusReply> {
        Ok(call!(self.leader, ClusterClient::status, StatusRequest {})?)
    }

    /// Lets the chunk servers serve this bucket under the label, or none. Only an operator may order that.
    async fn order(&mut self, label: Label, bucket: Option<u64>) -> Result<()> {
        let servers: BTreeSet<u64> = match self.server {
            Some(own) => [own].into(),
            None => self.leader.report().await?.chunk_servers.iter().map(|disk| disk.process).collect(),
        };
        let request = SetBucketRequest { label: label.to_string(), bucket, servers: Vec::from_iter(servers) };
        call!(self.leader, AdminClient::set_bucket, request)?;
        Ok(())
    }

    async fn wait_until_served(&mut self, bucket: u64) -> Result<()> {
        loop {
            let report = self.leader.report().await?;
            let mut servers =
                report.buckets.iter().filter(|one| one.bucket == bucket).flat_map(|one| &one.servers);
            if servers.any(|server| self.includes(server) && server.state() == BucketState::Serving) {
                return Ok(());
            }
            tokio::time::sleep(POLL_PAUSE).await;
        }
    }
}

fn with_target(
    options: &BucketOptions,
    settings: ClientSettings,
    command: impl AsyncFnOnce(Target) -> Result<()>,
) -> Result<()> {
    if let Some(directory) = options.directory.clone() {
        return run_client(settings, async |admin| {
            command(Target { leader: admin.leader(), env: admin.env, directory, server: None }).await
        });
    }
    let files = HostFiles::new(options.root.as_deref())?;
    if !files.chunk_settings().exists() {
        return Err(CliError::Other(
            "this computer is no host with a chunk server; run this on a host with disks, or use --directory"
                .into(),
        ));
    }
    let _lock = files.lock()?;
    let config = files.load()?;
    run_client(settings, async |admin| {
        let directory = files.path("buckets");
        let server = Some(chunk_process(config.number).0);
        let mut target = Target { leader: admin.leader(), env: admin.env, directory, server };
        if ClusterId(target.status().await?.cluster) != config.cluster {
            return Err(CliError::Other(
                "credential: is from another cluster than this host; choose one with --credential".into(),
            ));
        }
        command(target).await
    })
}

pub(in crate::cli) fn add(matches: &ArgMatches) -> Result<()> {
    let (settings, options) = &parse_subcommand::<AddBucketOptions>(matches)?;

    let secret = File::open(&options.secret).and_then(|file| io::read_to_string(file.take(SECRET_BYTES_MAX)));
    let secret =
        secret.map_err(|error| CliError::Other(format!("secret: {}: {error}", options.secret.display())))?;
    let access = S3Access {
        url: options.url.clone(),
        endpoint: options.endpoint.clone(),
        region: options.s3_region.clone(),
        secret: S3Secret::parse(&secret).map_err(CliError::Usage)?,
    };
    let bucket = S3Bucket::new(&access).map_err(CliError::Usage)?;
    let label = options.bucket.label;
    with_target(&options.bucket, settings.clone(), async |mut target| {
        let path = target.file(label);
        if !path.exists() && disk_files(&target.directory).unwrap_or_default().len() >= BUCKETS_MAX {
            return Err(CliError::Other(format!(
                "a chunk server has at most {BUCKETS_MAX} buckets; remove one"
            )));
        }
        let identity = claim(&mut target, &bucket, options).await?;
        target.order(label, Some(identity.number().0)).await?;
        create_dir(&target.directory, 0o700)?;
        write_secret(&path, BucketFile::text(&identity, access).as_bytes()).map_err(failure_at(&path))?;
        if target.server.is_some() {
            give_to_chunk_server(&HostFiles::new(options.bucket.root.as_deref())?, &target.directory)?;
        }
        sync_ancestors(&target.directory)?;
        let served = tokio::time::timeout(WAIT_MAX, target.wait_until_served(identity.number().0)).await;
        served.map_err(|_| {
            CliError::Other(format!(
                "{}: is written, but the chunk server does not serve the bucket; start it, or see `mooseng status`",
                path.display()
            ))
        })??;
        let url = &options.url;
        print_line(format_args!("{url} is the bucket {label}; a last stage uses it with on={label}"))
    })
}

/// Checks that the label is free or is that of this bucket, and then claims the prefix.
async fn claim(target: &mut Target, bucket: &S3Bucket, options: &AddBucketOptions) -> Result<BucketIdentity> {
    let label = options.bucket.label;
    let failure = |why: String| CliError::Other(format!("{}: {}", options.url, escaped(&why)));
    let late = |_| failure("it does not answer; check the endpoint and the network".to_owned());
    let report = target.leader.report().await?;
    if report.chunk_servers.iter().flat_map(label_names).any(|name| name == label.as_str()) {
        return Err(CliError::Other(format!("label: {label} is a label of disks; choose another")));
    }
    let found = match tokio::time::timeout(WAIT_MAX, BucketIdentity::read(bucket)).await.map_err(late)? {
        Ok(found) => found.map(|identity| identity.number().0),
        Err(BucketError::Absent) => None,
        Err(error) => return Err(failure(BucketIdentity::failure("read", &error))),
    };
    match tokio::time::timeout(WAIT_MAX, bucket.expires_objects()).await.map_err(late)? {
        Ok(false) => {}
        Ok(true) => {
            return Err(failure(
                "a lifecycle rule deletes or archives its objects; remove that rule".to_owned(),
            ));
        }
        Err(error) => mooseng_machine::stderr::log(format_args!(
            "warning: cannot read the bucket's lifecycle rules ({}); check that none deletes or archives objects",
            escaped(&error.to_string())
        )),
    }
    let own = fs::read_to_string(target.file(label)).ok().and_then(|text| BucketFile::open(&text).ok());
    let used = report.buckets.iter().filter(|one| one.label == label.as_str() && !one.servers.is_empty());
    let mut known = Vec::from_iter(used.map(|one| (one.bucket, one.url.clone())));
    known.extend(own.map(|own| (own.identity.number().0, own.url)));
    if let Some((_, url)) = known.iter().find(|(other, _)| Some(*other) != found) {
        return Err(CliError::Other(format!(
            "label: {label} is another bucket, at {url}; check the URL and the endpoint, or choose another label"
        )));
    }
    let mut unserved = report.buckets.iter().filter(|one| one.objects > 0 && one.servers.is_empty());
    if known.is_empty()
        && report.buckets.iter().all(|one| Some(one.bucket) != found)
        && let Some(other) = unserved.find(|one| ["", label.as_str()].contains(&one.label.as_str()))
    {
        let effect = format!(
            "No host serves a bucket with {} of data, and {} is NOT that bucket. If that had the label {label}, answer no \
             and check the URL: one label cannot serve both.",
            human_size(other.bytes),
            options.url
        );
        options.bucket.consent.ask(surface(), &effect).await?;
    }
    let status = target.status().await?;
    if found.is_some() && known.is_empty() && status.generation > 0 {
        let effect = "This cluster was restored. It will DELETE the objects that it does not need, also if the \
                      original cluster still runs. For a trial, use a copy of the bucket.";
        options.bucket.consent.ask(surface(), effect).await?;
    }
    options.bucket.consent.announce(&format!("This host would serve {} as {label}.", options.url))?;
    let drawn =
        BucketIdentity::draw(ClusterId(status.cluster), label, &mut target.env.rng("bucket identity", 0));
    tokio::time::timeout(WAIT_MAX, drawn.claim(bucket)).await.map_err(late)?.map_err(failure)
}

pub(in crate::cli) fn remove(matches: &ArgMatches) -> Result<()> {
    let (settings, options) = &parse_subcommand::<BucketOptions>(matches)?;

    let label = options.label;
    with_target(options, settings.clone(), async |mut target| {
        let path = target.file(label);
        if !path.exists() {
            return Err(CliError::Other(format!(
                "label: this host has no bucket {label}; see `mooseng status`"
            )));
        }
        let report = target.leader.report().await?;
        // No server has named a bucket without a label, so it may be this one.
        for bucket in report.buckets.iter().filter(|one| ["", label.as_str()].contains(&one.label.as_str())) {
            let stays =
                bucket.servers.iter().any(|server| !target.includes(server) && server.state().is_usable());
            if !stays && (bucket.objects > 0 || !report.silent_groups.is_empty()) {
                let size = human_size(bucket.bytes);
                let effect =
                    format!("No other host serves {label}. Reads of its {size} will wait until one does.");
                options.consent.ask(surface(), &effect).await?;
            }
        }
        options.consent.announce(&format!("This host would stop serving {label}."))?;
        target.order(label, None).await?;
        fs::remove_file(&path).map_err(failure_at(&path))?;
        sync_ancestors(&target.directory)?;
        print_line(format_args!("this host no longer serves {label}; no object was deleted"))
    })
}
