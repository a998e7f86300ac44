//! A cluster of one group gets further ones, and then replaces its metadata hosts.

use super::{Node, build, token_in};
use crate::binary::failure;
use crate::support::wait_for;
use serde_json::Value;

/// Waits until three groups are healthy on these hosts.
fn wait_for_groups(nodes: &[Node]) {
    let list =
        || crate::binary::list_in(nodes[0].output(&["cluster", "group", "ls", "--json"]).stdout, "groups");
    let is_healthy = |group: &Value| group["state"] == "healthy" && group["voters"] == nodes.len();
    wait_for("all groups are healthy", list, |groups: &Vec<Value>| {
        groups.len() == 3 && groups.iter().all(is_healthy)
    });
}

#[test]
fn added_groups_follow_the_hosts() {
    let (mut nodes, _) = build(3);
    nodes[0].expect(0, &["3 of 3 voters"]);
    nodes[0].run(&["debug", "ns", "mkdir", "/before"]);
    let refusal = |node: &Node, arguments: &[&str]| failure(node.output(arguments)).1;
    assert_eq!(nodes[0].run(&["cluster", "group", "create"]), "added group 2; it owns no slot yet\n");
    assert!(nodes[1].run(&["cluster", "group", "create", "--json"]).contains("\"group\": 3"));
    wait_for_groups(&nodes);
    assert!(
        refusal(&nodes[0], &["cluster", "group", "lead", "4", "--to", "1"]).contains("there is no group 4")
    );
    assert!(
        refusal(&nodes[0], &["cluster", "group", "lead", "2", "--to", "9"]).contains("server 9 has no vote")
    );

    // A host that leads a group is removed, and a dead one is replaced.
    assert_eq!(nodes[0].run(&["cluster", "group", "lead", "2", "--to", "1"]), "server 1 leads group 2\n");
    nodes.extend([4, 5].map(Node::new));
    let token = token_in(&nodes[2].run(&["token", "create", "host"]));
    nodes[3].join(&token, "a");
    nodes[2].run(&["host", "rm", "node1", "--wait", "--yes"]);
    nodes[..2].iter_mut().for_each(|node| node.servers.clear());
    let token = token_in(&nodes[2].run(&["host", "replace", "node2"]));
    nodes[4].replace("node2", &token, "b");
    wait_for_groups(&nodes[2..]);
    nodes[4].run(&["cluster", "group", "lead", "3", "--to", "5"]);
    nodes[4].run(&["debug", "ns", "mkdir", "/before/after"]);
}

#[test]
fn groups_spread_over_five_hosts_and_leave_one_that_is_removed() {
    let (mut nodes, _) = build(5);
    nodes[0].expect(0, &["3 of 3 voters"]);
    ["1", "1", "2"].into_iter().for_each(|group| drop(nodes[0].run(&["cluster", "group", "split", group])));
    let list = |node: &Node| -> Vec<Value> {
        crate::binary::list_in(node.output(&["cluster", "group", "ls", "--json"]).stdout, "groups")
    };
    let servers = |groups: &Vec<Value>| {
        let each = groups.iter().skip(1).filter_map(|group| group["servers"].as_array()).flatten();
        each.map(Value::to_string).collect::<std::collections::BTreeSet<_>>().len()
    };
    wait_for("the groups use all hosts", || list(&nodes[0]), |groups| servers(groups) == 5);
    assert_eq!(
        nodes[0].run(&["cluster", "group", "place", "2", "--to", "3,4,5"]),
        "group 2 runs on servers 3, 4, 5\n"
    );
    nodes[0].run(&["debug", "ns", "mkdir", "/work"]);
    nodes[0].run(&["cluster", "slot", "move", "/work", "--to", "2"]);
    nodes[0].run(&["cluster", "group", "lead", "2", "--to", "5"]);
    let made = std::thread::scope(|scope| {
        let removing = scope.spawn(|| nodes[0].run(&["host", "rm", "node5", "--wait", "--yes"]));
        let numbers = (0..).take_while(|_| !removing.is_finished());
        numbers
            .inspect(|number| drop(nodes[1].run(&["debug", "ns", "mkdir", &format!("/work/{number}")])))
            .count()
    });
    nodes[4].servers.clear();
    let is_healthy = |group: &Value| group["state"] == "healthy" && group["voters"] == 3;
    wait_for(
        "all groups are healthy",
        || list(&nodes[0]),
        |groups| groups.len() == 4 && groups.iter().all(is_healthy),
    );
    assert_eq!(nodes[0].run(&["debug", "ns", "ls", "/work"]).lines().count(), made);
    wait_for("fsck is clean", || nodes[0].output(&["cluster", "fsck"]), |output| output.status.success());
}
