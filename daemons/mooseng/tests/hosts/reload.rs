//! SIGHUP reloads a server's settings file. Neither it nor SIGUSR1 ends the server.

use super::Host;
use crate::binary::{run, stdout};
use crate::support::{TempDir, wait_for};
use rustix::process::{Pid, Signal, kill_process};
use std::fs;

impl Host {
    /// Sends both signals, and returns the one line that the server logs about them, without its time.
    fn reload(&self) -> String {
        let lines = || -> Vec<String> {
            let log = self.log();
            let complete =
                log.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')?.split_once(' '));
            let reloads =
                complete.filter(|(_, text)| text.starts_with("reloaded") || text.starts_with("settings"));
            reloads.map(|(_, text)| text.to_owned()).collect()
        };
        let before = lines().len();
        let process = Pid::from_child(&self.server.as_ref().expect("a started server").0);
        [Signal::USR1, Signal::HUP]
            .into_iter()
            .for_each(|signal| kill_process(process, signal).expect("kill"));
        let mut after = wait_for("the server logs the reload", lines, |lines| lines.len() > before);
        assert_eq!(after.len(), before + 1, "{after:?}");
        after.remove(before)
    }

    fn wait_for_start(&self) {
        wait_for("the server starts", || self.log(), |log| log.contains(" starts at "));
    }
}

#[test]
fn sighup_reloads_the_settings_of_servers() {
    let directory = TempDir::fresh();
    let path = format!("{}/host.toml", directory.as_str());
    let write = |text: &str| fs::write(&path, text).expect("write");
    write("");
    let mut meta = Host::new(1);
    meta.create_group();
    meta.start(&["--config", &path]);
    // Makes a change, and counts the debug lines up to the next reload. The log keeps its order.
    let change = |name: &str| {
        stdout(run(&["debug", "ns", "mkdir", name, "--metadata", &meta.address, "--timeout", "5m"]));
        let line = meta.reload();
        (meta.log().matches(" applied index ").count(), line)
    };
    meta.wait_for_start();
    write("[meta]\nlog-level = 'debug'\nlost-after = '5m'");
    let (at_info, line) = change("/info");
    assert_eq!(line, format!("reloaded {path}: log-level is debug; restart to change lost-after"));
    for (text, reason) in [
        ("[meta]\nlog-level = 'error'\nlost-after = '1s'", "lost-after: \"1s\""),
        ("[meta]\nlog-level = 'loud'", "is not a log level; use error, warning, info or debug"),
        ("[meta]\nlog-level = 'error'\n[chunk", "line 3"),
    ] {
        write(text);
        let line = meta.reload();
        assert!(line.starts_with("settings are unchanged: ") && line.contains(reason), "{line}");
    }
    fs::remove_file(&path).expect("unlink");
    let (at_debug, line) = change("/debug");
    assert!(
        line.contains("No such file") && at_debug > at_info,
        "{line}: {at_info} and {at_debug} debug lines"
    );
    write("");
    assert_eq!(meta.reload(), format!("reloaded {path}: log-level is info"), "the default returns");
    assert_eq!(change("/first").0, change("/second").0);

    let mut chunk = Host::new(101);
    chunk.spawn("chunk", &["--config", &path, "--metadata", &meta.address, "--log-level", "error"]);
    chunk.wait_for_start();
    write("[chunk]\nlog-level = 'debug'\nrack = 'b'");
    assert_eq!(chunk.reload(), format!("reloaded {path}: log-level is error; restart to change rack"));
    write("[chunk]\ncompaction = 101");
    assert!(chunk.reload().starts_with("settings are unchanged: compaction: "));
    chunk.kill();
    meta.kill();
}
