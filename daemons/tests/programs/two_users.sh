#!/usr/bin/env bash
# two_users.sh A B: people at two mounts who work on the same repository, mailbox and folder at once.
# Needs: git:git python3:python3 zip:zip
. "$(dirname "$0")/cases.sh"
name=users.$$
: "${2:?usage: two_users.sh A B}"
a=$1/$name b=$2/$name
mkdir "$a"
export HOME=$a GIT_CONFIG_NOSYSTEM=1 GIT_AUTHOR_NAME=x GIT_AUTHOR_EMAIL=x GIT_COMMITTER_NAME=x GIT_COMMITTER_EMAIL=x

# Runs a function once per mount at the same time.
at_both() {
    "$1" "$a" 1 & local one=$!
    "$1" "$b" 2 & local two=$!
    wait $one
    wait $two
}

push() {
    git clone -q "$1/shared.git" "$1/clone-$2"
    cd "$1/clone-$2"
    for number in {1..12}; do
        echo "$number" >"file-$2-$number"
        git add . && git commit -q -m "$2-$number"
        until git push -q 2>/dev/null; do git pull -q --rebase; done
    done
}
repository() {
    git config --global init.defaultBranch main
    git config --global safe.directory '*'
    git init -q --bare "$a/shared.git"
    git clone -q "$b/shared.git" "$b/first" 2>/dev/null
    (cd "$b/first" && git commit -q --allow-empty -m first && git push -q origin HEAD)
    at_both push
    git -C "$a/shared.git" fsck --full --strict
    git -C "$b/shared.git" gc -q
    git clone -q "$a/shared.git" "$a/last"
    test "$(git -C "$b/last" rev-list --count HEAD)" = 25
    test "$(ls "$b"/last/file-* | wc -l)" = 24
}

deliver() {
    python3 - "$1/mail" "$2" <<'END'
import mailbox, sys
box = mailbox.Maildir(sys.argv[1])
for number in range(100):
    box.add(f"Subject: {sys.argv[2]}-{number}\n\n" + "text\n" * number)
END
}
# Reads new messages and marks them, while others are delivered. Each is read by one reader.
deliver_and_read() {
    deliver "$1" "$2" & local writer=$!
    local done='' message
    while :; do
        kill -0 $writer 2>/dev/null || done=yes
        # shellcheck disable=SC2045 # The names have no spaces.
        for message in $(ls "$1/mail/new"); do
            mv "$1/mail/new/$message" "$1/mail/cur/$message:2,S" 2>/dev/null || continue
            grep -h Subject "$1/mail/cur/$message:2,S" >>"$1/read-$2"
        done
        [ -z "$done" ] || break
    done
    wait $writer
}
mail() {
    mkdir -p "$a"/mail/{new,cur,tmp}
    at_both deliver_and_read
    # shellcheck disable=SC2010
    test "$(ls "$a/mail/cur" "$b/mail/new" | grep -c :)" -ge 200
    test "$(cat "$b"/read-* | sort | uniq | wc -l)" = 200
    test "$(cat "$a"/read-* | wc -l)" = 200
}

# One unpacks and removes folders, the other copies what it finds.
folders() {
    cp -r /usr/share/doc/[a-b]* "$a/last"
    (cd "$a/last" && zip -qry ../folder.zip .)
    for _ in 1 2 3; do
        (cd "$b" && mkdir unpacked && cd unpacked && unzip -q ../folder.zip)
        diff -r --no-dereference "$a/last" "$a/unpacked"
        mv "$a/unpacked" "$a/moved"
        diff -r --no-dereference "$b/last" "$b/moved"
        rm -r "$a/moved"
        test ! -e "$b/moved"
    done
}

check 'two users: a git repository' repository
check 'two users: a mailbox' mail
check 'two users: folders' folders
cd / && rm -rf "$a"
exit $failures
