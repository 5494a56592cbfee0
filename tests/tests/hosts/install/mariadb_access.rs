//! Who reaches the address that `init` and `join` add to MariaDB's own (docs/reference/mariadb.md).

use super::office::PackagedServers;

const SERVICE: &str = "/usr/lib/pbx-ha/mariadb";
/// The machine that is no server.
const OUTSIDE: usize = 3;

/// Whether the host `from` gets a connection to the MariaDB of the server `to`.
fn connects(office: &PackagedServers, from: usize, to: usize) -> bool {
    connects_at(office, from, &office.lan.hosts()[to].address.to_string())
}

fn connects_at(office: &PackagedServers, from: usize, address: &str) -> bool {
    let script = format!("exec 2> /dev/null 3<> /dev/tcp/{address}/3306");
    let mut command = office.lan.hosts()[from].command("timeout");
    let ended = command.args(["2", "bash", "-c", &script]).status();
    ended.unwrap().success()
}

/// Runs `init` on the first of these servers, and `join` on the last.
fn add_server(office: &PackagedServers, count: usize) {
    let addresses: Vec<_> = (1..=count).map(|it| format!("198.18.169.{it}")).collect();
    let (first, last) = (&office.servers[0], &office.servers[count - 1]);
    let init = format!("{SERVICE} init {} > secrets", addresses.join(" "));
    first
        .run(&format!("systemctl start mariadb; {init}; {SERVICE} lead"))
        .unwrap();
    last.receive(&first.home("secrets").unwrap()).unwrap();
    let join = format!("{SERVICE} join {} < secrets", addresses[count - 1]);
    last.run(&format!(
        "systemctl start mariadb; {join}; {SERVICE} follow 198.18.169.1"
    ))
    .unwrap();
}

mod extended {
    use super::*;

    #[test]
    fn only_the_servers_reach_the_added_address_whatever_flushes_the_rules() {
        let office = PackagedServers::boot("sqlWall");
        let first = &office.servers[0];
        let assert_closed = |after: &str| {
            assert!(connects(&office, 1, 0), "{after}");
            assert!(!connects(&office, OUTSIDE, 0), "{after}");
        };
        add_server(&office, 2);
        assert_closed("init");
        assert!(connects(&office, 0, 1) && !connects(&office, OUTSIDE, 1));
        for script in [
            "systemctl restart nftables",
            "systemctl reload nftables",
            "systemctl stop nftables",
            &format!("nft flush ruleset; {SERVICE} check"),
            // As on a server that 0.5.0 has set up.
            &format!("rm /etc/mysql/pbx-ha/firewall.nft; nft flush ruleset; {SERVICE} check"),
            // As `pbxctl join-file` does for a replacement.
            &format!("{SERVICE} init > /dev/null"),
        ] {
            first.run(script).unwrap();
            assert_closed(script);
        }
        first.power_off().unwrap();
        first.power_on().unwrap();
        office.wait(0, "systemctl is-active mariadb");
        assert_closed("a boot");

        assert!(!connects(&office, 2, 0));
        add_server(&office, 3);
        assert_closed("a third server");
        assert!(connects(&office, 2, 0) && !connects(&office, OUTSIDE, 2));

        // What the owner's own settings open stays open.
        let open = r"printf '[mariadbd]\nbind-address = 0.0.0.0\n' > /etc/mysql/mariadb.conf.d/60-open.cnf";
        first.run(&format!("{open}; {SERVICE} check")).unwrap();
        assert!(connects(&office, OUTSIDE, 0));
        // What they close again is closed at every address, although the file of `init` has taken over the wider setting.
        let wide =
            "sed -i '/^bind_address/s/=.*/= 0.0.0.0/' /etc/mysql/mariadb.conf.d/90-pbx-ha.cnf";
        let second = "ip address add 198.18.169.50/32 dev lo";
        let restart = format!("{wide}; {second}; systemctl restart mariadb; {SERVICE} check");
        first.run(&restart).unwrap();
        assert!(connects_at(&office, OUTSIDE, "198.18.169.50"));
        let close = format!("rm /etc/mysql/mariadb.conf.d/60-open.cnf; {SERVICE} check");
        first.run(&close).unwrap();
        assert_closed("the owner has closed it");
        assert!(!connects_at(&office, OUTSIDE, "198.18.169.50"));
        let leave = format!("{SERVICE} leave; test -z \"$(nft list tables)\"");
        office.servers[1].run(&leave).unwrap();
    }
}
