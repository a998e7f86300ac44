//! POSIX ACLs, with the real tools, several users and two mounts.

use super::programs::installed;
use super::{ExtraMount, Mounted};
use crate::support::TempDir;
use std::time::Duration;

/// Shell functions. `by 'UID GID GROUP' COMMAND` runs a command as a user, and `denied` expects it to be refused.
const FUNCTIONS: &str = r#"
    by() { set -- $1 "$@"; user="--reuid=$1 --regid=$2 --groups=$3"; shift 4; setpriv $user "$@"; }
    denied() { by "$@" 2>&1 | grep -q 'Permission denied' || { echo "allowed: $*" >&2; exit 1; }; }
    acl() { getfacl -cnE "$@" | xargs; }
    same() { test "$1" = "$2" || { echo "'$1', not '$2'" >&2; exit 1; }; }
"#;

#[test]
fn acls_work_as_on_a_local_file_system() {
    let case = "acls_work_as_on_a_local_file_system";
    if !installed(case, &["setfacl", "getfacl", "rsync", "python3"]) {
        return;
    }
    let Some(mounted) = Mounted::start(case) else { return };
    let (second, local) = (ExtraMount::start(&mounted.cluster, &[]), TempDir::fresh());
    let (there, local_path) = (second.point.as_str(), local.as_str());
    let shell =
        |script: &str| mounted.shell(&format!("{FUNCTIONS} there={there} local={local_path}\n{script}"));
    users_get_what_the_acl_grants(&shell);
    new_inodes_inherit(&shell);
    copies_keep_acls(&shell);
    cached_acls_are_recalled(&shell);
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/mount/acls.py");
    shell(&format!(
        "mkdir random $local/random; python3 {script} 1 2500 $local/random $PWD/random $there/random"
    ));
    drop(second);
    mounted.stop();
}

fn users_get_what_the_acl_grants(shell: &impl Fn(&str) -> String) {
    shell(
        "echo secret > f; chmod 604 f; setfacl -m u:1000:rw,g:77:- f
         same $(stat -c %a $there/f) 664; ls -l $there/f | grep -q '^-rw-rw-r--+'
         by '1000 1000 77' sh -c \"echo more >> $there/f\"
         by '1001 1001 1001' cat $there/f; denied '1001 1001 77' cat $there/f; denied '1001 0 0' cat $there/f
         chmod g-w f; denied '1000 1000 1000' truncate -s 0 $there/f
         same \"$(acl $there/f)\" 'user::rw- user:1000:rw- group::--- group:77:--- mask::r-- other::r--'
         by '1000 1000 1000' setfacl -b f 2>&1 | grep -q 'not permitted'
         chattr +i f; setfacl -b f 2>&1 | grep -q 'not permitted'; chattr -i f
         setfacl -b f; ls -l $there/f | grep -q '^-rw----r-- '
         chown 1000:77 f; chmod 2755 f
         by '1000 1000 77' setfacl -m u:5:r f; same $(stat -c %a f) 2755
         by '1000 1000 1000' setfacl -m u:6:r f; same $(stat -c %a f) 755
         setfacl -b f; setfacl -m $(seq -s, -f u:%g:r 507) f; same $(getfacl -c $there/f | grep -c :) 511
         setfacl -m u:508:r f 2>&1 | grep -q 'too long'",
    );
}

fn new_inodes_inherit(shell: &impl Fn(&str) -> String) {
    shell(
        "mkdir team; setfacl -m g:77:rwx,d:g:77:rwx,d:o::- team; umask 077
         by '1000 1000 77' sh -c 'mkdir team/d; echo one > team/d/f; mkfifo team/d/p; ln -s f team/d/l'
         by '1001 1001 77' sh -c \"echo two >> $there/team/d/f\"
         denied '1001 1001 1001' ls $there/team/d
         same \"$(stat -c %a team/d team/d/f team/d/p team/d/l | xargs)\" '770 660 660 777'
         same \"$(acl $there/team/d/f)\" 'user::rw- group::r-x group:77:rwx mask::rw- other::---'
         same \"$(acl -d $there/team/d)\" \"$(acl -d team)\"
         setfacl -k team; touch $there/team/private; same $(stat -c %a team/private) 600",
    );
}

/// Each tool copies a tree to the mount and back.
fn copies_keep_acls(shell: &impl Fn(&str) -> String) {
    shell(
        "dump() { (cd $1; find . ! -type l | sort | xargs getfacl -n); }
         pack() { mkdir $2; tar --acls -cf - -C $1 . | tar --acls -xf - -C $2; }
         cp -a team $local/tree; touch $local/tree/plain; expected=$(dump $local/tree)
         case $expected in *default:group:77:rwx*) ;; *) exit 1;; esac
         cp -a $local/tree by-cp; cp -a $there/by-cp $local/by-cp
         rsync -aA $local/tree/ by-rsync; rsync -aA $there/by-rsync/ $local/by-rsync
         pack $local/tree by-tar; pack $there/by-tar $local/by-tar
         for copy in $there/by-* $local/by-*; do same \"$(dump $copy)\" \"$expected\"; done",
    );
}

/// Only the kernel checks who opens a FIFO, and getxattr(2) alone does not make it refresh anything.
fn cached_acls_are_recalled(shell: &impl Fn(&str) -> String) {
    shell("mkdir cached; mkfifo -m 660 cached/p; touch cached/f");
    // The first round runs under leases. The leader grants none for a second after a recall.
    std::thread::sleep(Duration::from_millis(1_200));
    shell(
        "size() { python3 -c 'import os, sys; print(len(os.getxattr(sys.argv[1], sys.argv[2])))' $1 \
            system.posix_acl_access 2>/dev/null || echo none; }
         for round in 1 2; do
             denied '1000 1000 1000' sh -c \": <> $there/cached/p\"; same $(size $there/cached/f) none
             setfacl -m u:1000:rw cached/p cached/f
             by '1000 1000 1000' sh -c \": <> $there/cached/p\"; same $(size $there/cached/f) 44
             setfacl -m u:1000:r,u:5:r cached/p cached/f
             denied '1000 1000 1000' sh -c \": <> $there/cached/p\"; same $(size $there/cached/f) 52
             setfacl -b cached/p cached/f
         done",
    );
}
