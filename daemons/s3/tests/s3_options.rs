//! Options that are refused before the server needs a cluster. This test also makes `cargo test` build the binary.

use std::process::Command;

#[test]
fn a_bad_option_gets_one_line_with_its_remedy() {
    for (options, remedy) in [
        ("--listen=0.0.0.0:0", "add --certificate or --plain-http"),
        ("--listen=9000", "with --listen"),
        ("--certificate=/dev/null", "name a PEM file"),
        ("--listen=127.0.0.1:0 --credential=/missing", "with --credential"),
    ] {
        let output =
            Command::new(env!("CARGO_BIN_EXE_mooseng-s3")).args(options.split(' ')).output().unwrap();
        let message = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(1), "{options}: {message}");
        assert!(message.lines().count() == 1 && message.contains(remedy), "{options}: {message}");
    }
}
