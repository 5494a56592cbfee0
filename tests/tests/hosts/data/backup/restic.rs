//! The manual's recipe for recordings that are too many for an archive.

mod extended {
    use std::fs;

    use pbx_tests::cluster::wait_until;
    use pbx_tests::progress::output_of;
    use pbx_tests::spool::{differing, record, spool};
    use pbx_tests::test_cluster::repository;
    use pbx_tests::{manual, packages};

    use super::super::*;

    #[test]
    fn recordings_that_a_standby_has_saved_come_back_on_all_nodes() {
        packages::ensure(&[packages::RESTIC]).unwrap();
        let page = fs::read_to_string(repository().join("docs/backup.md")).unwrap();
        let mut commands = manual::commands_in(&page);
        commands.retain(|it| it.starts_with("restic "));
        let [init, save, restore] = commands.try_into().unwrap();
        let hosts = BareHosts::start_with(settings("bkRestic")).unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let standby = (active + 1) % hosts.count();
        let nas = tempfile::tempdir().unwrap();
        let run = |index, command: &str| {
            let mounts = "mount -t tmpfs none /mnt; mount -t tmpfs none /var/spool; mkdir /mnt/nas /var/spool/asterisk
                mount --bind $0 /mnt/nas; mount --bind $1 /var/spool/asterisk";
            let mut shell = hosts.host(index).command("unshare");
            shell.args(["--mount", "sh", "-ec", &format!("{mounts}; {command}")]);
            shell.arg(nas.path()).arg(spool(&hosts, index));
            output_of(
                shell
                    .env("RESTIC_PASSWORD", "sample")
                    .env("RESTIC_CACHE_DIR", "/mnt/cache"),
            )
            .unwrap();
        };
        let [of_active, of_standby] = [active, standby].map(|it| spool(&hosts, it));
        let names = record(&of_active, 0..20).unwrap();
        let wait_for = |count| {
            let copies = || {
                names
                    .iter()
                    .filter(|it| of_standby.join(it).exists())
                    .count()
            };
            wait_until("the standby's recordings", WAIT_TIMEOUT, || {
                Ok(copies() == count)
            })
            .unwrap();
        };
        wait_for(20);
        run(standby, &format!("{init}; {save}"));
        for name in &names {
            fs::remove_file(of_active.join(name)).unwrap();
        }
        wait_for(0);
        run(active, &restore);
        wait_for(20);
        assert_eq!(differing(&of_active, &of_standby, &names), 0);
        assert_eq!(hosts.report(active).unwrap().data_problems, []);
    }
}
