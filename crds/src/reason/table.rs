//! Every reason, once. **A row's place is its priority**: a node's problems are reported in this order.
//!
//! A row is `Name: subject, severity, text, acknowledgement, [marks], "meaning", "remedy";`. The last two are Markdown for docs/reference/reasons.md.

reasons! {
    Suspended: Node, Fault, Public, Never, [],
        "the node has lost its majority, and keeps its Asterisk [suspended](../suspension.md)",
        "mend the network between the nodes, or the API server, before `failover.suspendLimit` has passed";
    GuardCannotKill: Node, Fault, Public, Never, [EndsSetup, AsteriskCannotRun],
        "a security policy refuses the signals by which the guard ends Asterisk, so this node starts none. It keeps its vote",
        "[allow those signals](../fencing.md#where-signals-are-refused)";
    AsteriskCrashLoop: Asterisk, Fault, Private, Never, [Common, EndsSetup, AsteriskCannotRun],
        "Asterisk has ended within seconds of its start, three times or more",
        "mend the cause. The message has the exit code or signal and the last errors; often it is modules.conf or a broken file";
    TrafficFailed: Kubernetes, Fault, Public, Never, [],
        "the active has not written the EndpointSlice: the traffic goes nowhere, or to the wrong pod",
        "check the connection from the pod to the API server (a NetworkPolicy for egress), the Role and RoleBinding `office-sidecar`";
    Fenced: Node, Fault, Public, Never, [EndsSetup],
        "an administrator has taken the node out of service",
        "when [the work is done](../switchover.md#maintenance), run `pbxctl unfence NODE` or `kubectl pbx unfence NODE`";
    DatabaseUnreachable: Asterisk, Outage, Private, Never, [],
        "Asterisk gets nothing from [a database that calls use](../database.md#the-sensor-database). The message has the connection, Asterisk's error, and why an active keeps the role",
        "mend the database, the way to it, its login or the ODBC driver. If nothing needs it, remove its lines from your files";
    GuardMissing: Node, Fault, Public, Never, [AsteriskCannotRun],
        "the guard, which starts Asterisk, does not run, or did not answer at a takeover",
        "on a server start `pbx-ha-asterisk`; in a pod see the log of container `asterisk`. On a [server that only votes](standalone.md#a-third-server-that-only-votes), set `voteOnly`";
    AsteriskShuttingDown: Asterisk, Fault, Private, Never, [],
        "Asterisk was told to stop or restart gracefully, and refuses new calls. The message says why an active [does not hand over](../switchover.md#core-stop-gracefully-at-the-console)",
        "`core abort shutdown` at its console; or a switchover with Immediate, which cuts the calls";
    FaultFollowsRole: Asterisk, Degraded, Public, Never, [],
        "Asterisk failed in the same way on two nodes within a minute, each time while it served. The role stays, until a minute has passed without that fault",
        "look in Asterisk's log and core dumps for the file, module or call that causes the fault. An end by `kill -9` or \"out of memory\" never counts as such a fault";
    SipSilent: Asterisk, Fault, Public, Never, [Common, EndsSetup],
        "Asterisk has none of the transports of pjsip.conf: no phone is answered. The node keeps the role only while it hears no other node, and restarts Asterisk every 10 s",
        "find the transport in Asterisk's log. Give the machine its address, free its port, or mend its section of pjsip.conf";
    NoListener: Asterisk, Outage, Public, Never, [Common, NoTraffic],
        "Asterisk's files give phones no way in: pjsip.conf is missing, has no transport, or has none on a port of the Service",
        "supply pjsip.conf under that name, with a transport on a port of `network.service.ports`";
    SipMissing: Asterisk, Degraded, Public, Never, [],
        "Asterisk lacks some of its transports, or a module that it ran before. The other transports work, but another node is preferred as the active",
        "as for [SipSilent](#common-reasons); remove a transport that nobody needs";
    AsteriskStalled: Asterisk, Outage, Private, Never, [],
        "the active's Asterisk does not answer its probes or [sets up no call](../health.md#asterisk-sets-up-no-call), but is not stopped, so that its calls go on. Either [no standby would do better](../health.md#a-hang-that-all-nodes-share), or Asterisk is given time to recover or to [work off a backlog](../health.md#asterisk-hangs-or-answers-no-phone)",
        "mend what the message names; or a switchover with Immediate";
    Forced: Node, Fault, Public, Never, [],
        "a person has told this server to [serve without a majority](../last_server.md)",
        "start the others where they reach it";
    FenceNotAllowed: Network, Fault, Public, Never, [EndsSetup],
        "the sidecar may not use nftables",
        "give the sidecar CAP_NET_ADMIN and CAP_NET_RAW, and restart it";
    FenceUnreachable: Network, Fault, Public, Never, [EndsSetup],
        "nftables does not answer",
        "read the machine's log";
    FenceChanged: Network, Fault, Public, Never, [EndsSetup],
        "the rules of nftables were changed and cannot be read",
        "find the tool that changes the tables `pbxha_…`";
    FenceNotRenewed: Network, Fault, Public, Never, [EndsSetup],
        "the fence's rules do not react to the packets by which the sidecar renews the deadline",
        "bring the loopback device up, remove any rule that drops its packets, and use a kernel with the egress hook (Linux 5.16)";
    FenceNotLoaded: Network, Fault, Public, Never, [EndsSetup],
        "`nft` does not start, crashes, or refuses the rules ([what the node does](../fencing.md#when-the-fence-cannot-be-loaded))",
        "install or upgrade nftables; the message has its output or the signal. No restart is needed";
    NotAllowed: Network, Fault, Public, Never, [],
        "the sidecar lacks a capability for the floating address",
        "give the sidecar CAP_NET_ADMIN and CAP_NET_RAW, and restart it";
    KernelSetting: Network, Fault, Public, Never, [],
        "a setting of the kernel is wrong",
        "run the `sysctl` command of the message. The node notices that within 10 s";
    LinkMissing: Network, Fault, Public, Never, [],
        "the interface does not exist",
        "check the name in `network.vip[].interface`";
    LinkDown: Network, Fault, Public, Never, [],
        "the floating address's interface is down. From `status`: a path of the heartbeats is",
        "check the cable and that network";
    AddressNotOnLink: Network, Fault, Public, Never, [],
        "the machine has no address of its own in that network",
        "correct `network.vip`, give the interface its address, or set `routed: true` if routers bring the address";
    AddressNotAdded: Network, Fault, Public, Never, [],
        "the kernel refuses the address",
        "mend the cause that the kernel gives in the message";
    CannotAnnounce: Network, Fault, Private, Never, [],
        "the sidecar cannot open the socket by which it announces the floating address",
        "give the sidecar CAP_NET_RAW";
    RouteNotAdded: Network, Fault, Public, Never, [],
        "the kernel refuses the active's [route](../networks/bgp.md); the role goes to another node if there is one",
        "mend the cause that the kernel gives in the message";
    AddressInUse: Network, Fault, Public, Never, [],
        "another machine or PbxCluster has a floating address that is new to the cluster, so that is [not taken](../floating_address.md#a-new-address-is-in-use)",
        "stop the other one, choose another address, or set `takeIfInUse`";
    AddressConflict: Network, Fault, Public, Never, [],
        "another machine claims the address; the message has its hardware address",
        "remove the address from that machine";
    AddressElsewhere: Network, Outage, Public, Never, [NoTraffic],
        "the active does not have the address of [`network.commands`](../networks/commands.md#when-they-fail), and keeps trying",
        "mend the error of `take` that the message has. If it has the output of `check` instead, compare that with `expect`";
    WithoutQuorum: Node, Fault, Public, Never, [],
        "the active keeps serving without a majority, since `onQuorumLoss` is Continue; another node may serve too",
        "fix the network between the nodes, or the connection to the API server";
    TrafficMissing: Network, Outage, Public, Never, [NoTraffic],
        "no packet has reached the new active within [`waitForTraffic`](../networks.md#wait-for-the-traffic), and the calls were lost",
        "check the balancer, route or cloud address, and the new active's firewall; raise the limit if the move takes longer";
    TrafficPending: Network, Degraded, Public, Never, [],
        "the new active [waits for its first packet](../networks.md#wait-for-the-traffic)",
        "wait";
    CannotWrite: Asterisk, Degraded, Private, Never, [Common],
        "Asterisk [cannot write](../health.md#asterisk-cannot-write) to its spool or to AstDB. The message says why an active keeps the role",
        "the message names the folder: free or repair its disk, or give it to Asterisk's user";
    HeartbeatKeyDiffers: Node, Fault, Public, Never, [],
        "another node is silent, and packets from its address cannot be decrypted with any of this node's keys",
        "on Kubernetes it resolves itself within two minutes; on servers give all the [same key](../secrets.md)";
    SeatTaken: Node, Fault, Public, Never, [],
        "a new pod waits for the seat of its predecessor, which may still run, and even serve",
        "if it lasts: start kubelet on the old pod's machine, or drain and reboot that, or confirm that it is off: [replace a machine](../kubernetes/maintenance.md#replace-a-machine)";
    HeartbeatsBlocked: Node, Fault, Public, Never, [Common, BlockedPath],
        "two nodes are running, but one does not hear the other",
        "open UDP and TCP 6940 between them, both ways; usually a NetworkPolicy denies it";
    HearsNobody: Node, Fault, Public, Never, [BlockedPath],
        "the node hears no other, and nothing shows whether they are running",
        "check that the other nodes run, and that UDP 6940 is open";
    NoMajority: Node, Fault, Public, Never, [],
        "a server hears too few of the others, so none serves",
        "start the others, or [force this one](../last_server.md)";
    ServiceFailed: Asterisk, Fault, Private, Never, [],
        "[a service](services.md) does not lead on the active, or does not follow on a standby",
        "mend the command's error, which the message has; `journalctl -u pbx-ha-services` has more";
    ConfigInvalid: Files, Fault, Private, Never, [FilesRefused, FilesNotInUse, EndsSetup],
        "the sidecar cannot build the configuration",
        "mend the line that the message names; it says what to write";
    ConfigRejected: Files, Fault, Private, Never, [Common, FilesRefused, FilesNotInUse],
        "changed files were refused and are not applied. Or this node started while its files were refused, and uses another node's last good configuration",
        "the message has the file and line, the module or the endpoint. Mend that, or [accept the configuration](../reload.md#errors-that-asterisk-only-logs)";
    SwitchoverWaiting: Node, Fault, Public, Never, [],
        "a move for changed files, or back to the preferred node, [waits for the successor's data, or avoids that node](../switchover.md#the-rule-of-each-move)",
        "see `CopyBehind` of that standby or its machine, or run the message's command to go on anyway";
    ConfigWaiting: Files, Fault, Private, Never, [FilesNotInUse],
        "changed files have waited for two minutes: no standby has tried them, or another reload of Asterisk does not end. Or a server has just joined, and has no files yet",
        "wait, if the server has just joined. Otherwise bring back a standby, or [apply it without a trial](../reload.md#when-no-standby-runs); if a reload hangs, ask for a [switchover](../switchover.md)";
    ConfigPending: Files, Fault, Private, Never, [FilesNotInUse],
        "the active server's [folder](../servers/configuration.md) has changes that Asterisk does not run yet",
        "nothing; or `pbxctl apply`";
    CommandFailed: Network, Warning, Public, Never, [],
        "`check` fails on this node, so it may be unable to take the address",
        "the message has the command's error. Check the credentials, the connection to the cloud's API, the values that the command needs, and the container `commands`";
    PortsNotFenced: Asterisk, Fault, Public, Never, [],
        "the cluster has no floating address, and Asterisk uses a port that is not fenced, so a standby may answer there",
        "add the message's entries to [`network.fence.ports`](../networks.md#where-asterisk-listens)";
    ScheduleInvalid: Node, Fault, Public, Never, [],
        "`drills.schedule` cannot be read; there are no drills",
        "write it in cron syntax, such as `0 3 * * 0`";
    CopyBehind: Node, Warning, Private, Never, [Common],
        "a standby's [copy of the active's data](../replication.md#replication-lag) is more than 30 s old",
        "the message names the cause: make room on the disk, open TCP 6940, finish the upgrade";
    CallsBehind: Asterisk, Warning, Public, Never, [],
        "a standby [knows the calls](../calls.md#when-the-standby-is-behind) as they were more than 3 s ago. If Asterisk's events were late, it stays for ten more seconds",
        "give the node that the message names more processor time. Open TCP 6940";
    DatabaseDegraded: Asterisk, Warning, Private, Never, [],
        "a database fault that calls can do without: a database of call records or a database with a fallback does not answer; a table is missing; the database [refuses call records](../database.md#refused-call-records); modules have not read their database yet; or a new active is [still reading the phones](../database.md#after-a-promotion)",
        "as for DatabaseUnreachable; afterwards [add the missing records](../database.md#call-records-during-an-outage)";
    TrunksDown: Asterisk, Warning, Private, InFile, [Common],
        "the PJSIP trunks that the message names have not been registered, or have not answered, for a minute. No failover or rollout waits for them",
        "check the account, the provider and the way to it; `pjsip show registrations` has their state. Or [acknowledge it](../status.md#acknowledge-a-warning)";
    CallRecordsFailed: Asterisk, Warning, Private, Never, [],
        "new [call records](../call_records.md) are not collected, and stay in this node's own files. Or [the records of calls that a failover ended](../call_records.md#records-of-a-failover) were not written",
        "if the message names a file, let the sidecar's user read it, or make room in the spool. Otherwise take the records from the sidecar's log";
    CallRecordsLarge: Asterisk, Warning, Private, Never, [],
        "the [call records](../call_records.md#how-long-they-are-kept) take more room than their disk has left",
        "enlarge it, or set `asterisk.callRecordRetentionDays`";
    PathRefused: Asterisk, Warning, Private, Never, [],
        "in the last five minutes the sidecar refused a [link](../replication.md#where-links-may-lead) or another path that leads out of Asterisk's folders, such as that of [a TLS key](../remote_phones.md#trunks-over-tls)",
        "the message names the path and the remedy. If no administrator made that link or path, treat this node's Asterisk as compromised";
    LinkTooSlow: Node, Warning, Public, InFile, [Timings],
        "a path is slower than `maxDeadtime` allows",
        "mend the path, or [raise the timings](#linktooslow)";
    TimingsDiffer: Node, Warning, Public, Never, [Timings],
        "a [change of the timings](../timings.md#changing-them) has not reached the node that the message names",
        "let the rollout finish, or give all servers the same timings; open TCP 6940 between the nodes";
    PortsBlocked: Asterisk, Warning, Public, Never, [],
        "a standby's [firewall](../servers/install.md#firewalls) blocks a port for phones that is open on the active",
        "open the port on the standby";
    SettingsInvalid: Node, Warning, Private, Never, [Common],
        "a server's `sidecar.yaml` has a mistake, so its sidecar runs with the last file that had none. Or a [setting of the cluster](../servers/configuration.md#change-a-setting) does not suit that file, or cannot be stored",
        "fix what the message names, and run `systemctl reload pbx-ha-sidecar` on that server";
    SettingsIgnored: Node, Warning, Private, Never, [],
        "an edit in a server's `sidecar.yaml` does not count: it was not reloaded, or [an edit on another server has replaced it](../servers/configuration.md#settings-on-several-servers)",
        "finish the edit, or write the field as `pbxctl settings` shows it. Then run `systemctl reload pbx-ha-sidecar` on that server";
    ServerDiffers: Node, Warning, Private, InFile, [Common],
        "this server has another time zone than the active, or lacks the fail2ban that another one runs",
        "make it like the server that the message names, or [acknowledge it](../status.md#acknowledge-a-warning)";
    RestartDue: Asterisk, Warning, Public, Never, [Common],
        "on a server, an upgrade has replaced Asterisk or a library that it has loaded",
        "[restart one server after the other](../servers/upgrade.md)";
    ConfigOverwritten: Files, Warning, Private, Never, [],
        "a script, or an Asterisk that runs as root, has [changed this node's copy of a file](asterisk_state.md#changes-saved-into-the-configuration); the change will be lost",
        "put it into your own files";
    PinNotApplied: Asterisk, Warning, Private, Never, [],
        "a [changed voicemail PIN](asterisk_state.md#voicemail-pins) may not be in effect on this node",
        "let the sidecar read and write the file that the message names, or mend the reload's error";
    ServiceWarning: Asterisk, Warning, Private, InFile, [],
        "[a service](services.md) follows the role, but reports something to mend, such as a firewall that only another server has",
        "do what the message says, or [acknowledge it](../status.md#acknowledge-a-warning)";
    ConfigIgnored: Files, Warning, Private, InFile, [Common],
        "the configuration is in use, but has one of these flaws: a setting has no effect; a setting [does not use the floating address](../floating_address.md#where-sip-and-rtp-leave-from); Asterisk [logs an error](../reload.md#errors-that-asterisk-only-logs) in a file; the host of an `identify` did not resolve; no module provides an application that the dialplan calls; an [address rule](../ari.md#restrict-the-addresses) at a door admits only loopback, or cannot be read; the [AMI hub](../ami.md#on-servers) listens more or less widely than manager.conf says, or cannot have its port",
        "mend the line that the message names; it has the correction or Asterisk's error. For a host that did not resolve, check DNS. Or [acknowledge it](../status.md#acknowledge-a-warning)";
    ConfigNotKept: Files, Warning, Private, Never, [],
        "the running configuration is too large for the Secret that keeps the last good one",
        "keep sounds and other data on a [volume](../configuration.md#environment-volumes-and-further-containers)";
    DataMissing: Data, Warning, Private, Never, [],
        "some items are known to exist, but no reachable node has their content. Or [call files](../call_files.md#limits) were being copied at a crash. Files that were deleted after those items were written, such as the original of a converted recording, are [back from the trash](../replication.md#converted-files)",
        "start the absent nodes, repeat a [move that was cut off](../replication.md#moved-files), look into [the trash](../backup.md#the-trash), or [restore a backup](../backup.md). With all nodes up, see [an item that no node has](../replication.md#an-item-that-no-node-has)";
    DataMayBeOld: Data, Warning, Private, Never, [],
        "this node serves with data that may be incomplete: an absent node has newer data; this node took over with an outdated copy; it is still fetching files from another node; or it cannot store those files",
        "start the node that has the newer data, or open TCP 6940 to it. Its changes are then merged. Keep that node's disk until they are";
    DataReset: Data, Warning, Private, Never, [],
        "a folder, AstDB or the index was found empty, replaced or [rolled back](../replication.md#snapshots-and-mounted-disks), or a disk was mounted or unmounted",
        "check that the disk is mounted; the node gets the data back from the others. Files that are on that disk but had been deleted in the cluster are now in [the trash](../backup.md#the-trash)";
    DataSkipped: Data, Warning, Private, InFile, [],
        "something is not replicated: too large, unreadable, past a [limit](../replication.md#limits), or [in no replicated folder](../replication.md#what-is-in-no-replicated-folder)",
        "make the change that the message names for that path, or [acknowledge it](../status.md#acknowledge-a-warning)";
    DataKeptAside: Data, Warning, Private, Never, [Common],
        "two nodes changed the same item, or a node had data without versions. The active's version is in use, and the other version was set aside. Or [a call file was set aside](../call_files.md#files-that-are-set-aside)",
        "`pbxctl set-aside` or `kubectl pbx set-aside` lists the places. [Take what you need, and remove the rest](../replication.md#when-a-node-returns)";
    AsteriskIncomplete: Asterisk, Warning, Private, InFile, [Common],
        "Asterisk [lacks a module](install.md#modules-and-events) for a feature that is in use, is [too old](install.md#versions-of-asterisk), or lacks files of its image that the [pods' user](../platform.md#another-user-id-and-openshift) may not read. Or the node lacks [a program, sound, music class or certificate](../mail_and_music.md#what-a-node-lacks), or [mail waits](../mail_and_music.md#voicemail-by-e-mail). Or a standby [takes calls](../fencing.md#a-standby-takes-no-calls). The node serves",
        "the message names the module and what is lost: remove its `noload`, or use an image that has it. For files, add their group to `supplementalGroups`";
    RouteExpiresLate: Network, Warning, Public, Never, [],
        "a warning: the IPv6 [route](../networks/bgp.md) of a killed sidecar would stay long after it has expired",
        "set `net.ipv6.route.gc_interval=1` on the machine";
    AwaitingBackup: Backups, Fault, Private, Never, [AwaitsArchive],
        "a new node does not serve, since it cannot get or choose the archive of [`startFrom`](../backup.md#the-start-from-a-backup)",
        "mend what the message names, or remove `startFrom` to start empty";
    RestoringBackup: Backups, Pending, Private, Never, [AwaitsArchive],
        "a new node restores the archive of `startFrom`, or waits for another node that restores it",
        "wait";
    BackupOverdue: Backups, Warning, Private, Never, [OwnCondition],
        "the destination lacks a backup that the schedule asked for some time ago",
        "if BackupFailed is reported too, mend that. Otherwise a backup takes longer than the schedule allows";
    BackupFailed: Backups, Warning, Private, Never, [Common, OwnCondition, UnsureRestore],
        "the active's last attempt at a [backup](../backup.md#backups-by-schedule), or at removing old ones, has failed. Or a standby cannot use the destination",
        "mend the store, Secret or folder that the message names. The backup is tried again by itself";
    BackupDamaged: Backups, Warning, Private, InStore, [OwnCondition, UnsureRestore],
        "a stored archive has another size than was sent, or recordings could not be restored from one",
        "check the destination's disk; remove the archive, or acknowledge the warning";
    BackupShrunk: Backups, Warning, Private, InStore, [OwnCondition, UnsureRestore],
        "the archives have lost most of their data, or the cluster has begun empty. [The last full one is kept](../backup.md#after-a-loss-of-data)",
        "restore what you need from it, and acknowledge the warning";
    BackupIncomplete: Backups, Warning, Private, Never, [OwnCondition, UnsureRestore],
        "the last backup lacks a service's data, files that could not be read, or a folder of `backups.include` that does not exist or is too large",
        "mend what the message names, and run `pbxctl backup --now` or `kubectl pbx backup --now`";
    BackupNamesake: Backups, Warning, Private, Never, [OwnCondition, UnsureRestore],
        "another cluster of this name stores archives in the same destination",
        "give one of them another destination or `s3.prefix`, and move its archives there";
    RestoringRecordings: Backups, Warning, Private, InStore, [OwnCondition],
        "the cluster serves, and still restores the recordings of [`startFrom`](../backup.md#the-start-from-a-backup)",
        "wait";
    StartedFromBackup: Backups, Warning, Private, Never, [OwnCondition],
        "the cluster has started from a backup within the last hour",
        "make sure that the cluster that made the backup is stopped; remove `startFrom`, or wait";
    BackupSchedule: Backups, Warning, Private, InStore, [OwnCondition],
        "`backups.schedule` has six fields, so its first is the second",
        "write five, or acknowledge the warning";
    DataLost: Kubernetes, Warning, Private, Never, [OwnCondition],
        "the cluster serves without the data that it had",
        "[restore a backup](../storage.md#when-the-data-is-lost)";
    DataAway: Kubernetes, Warning, Private, Never, [OwnCondition, DataAtRisk],
        "a node serves without the cluster's data, and no node that has it runs",
        "keep the claim that the message names, which has the only copy; [bring its node back](../storage.md#when-the-data-is-at-risk)";
    ClaimDeleted: Kubernetes, Warning, Public, Never, [OwnCondition, DataAtRisk],
        "a node's claim was deleted; its volume ends with its pod, or is gone",
        "do not delete all pods: [follow the message](../storage.md#when-the-data-is-at-risk), one node at a time";
    OnlyCopy: Kubernetes, Warning, Public, Never, [OwnCondition, DataAtRisk],
        "a pod without a volume has data that the other pods cannot receive",
        "mend the cause in the message, or [go on anyway](../kubernetes/upgrade.md#the-only-copy-of-the-data)";
    DataNotCopied: Kubernetes, Warning, Private, Never, [OwnCondition],
        "a rollout replaces pods without volumes, and some of their data is never copied",
        "nothing if the nodes share it; otherwise give them [volumes](../storage.md)";
    NoVolumes: Kubernetes, Warning, Public, Never, [OwnCondition],
        "a cluster from before 0.6.0 has no volumes, so its data ends with the last pod",
        "run the patch in the message, or set `asterisk.storage.ephemeral`";
    NoActive: Node, Fault, Public, Never, [Common],
        "no node serves",
        "look up [each node's detail](../troubleshooting.md#a-standby-is-not-ready) in the status";
    Starting: Kubernetes, Pending, Public, Never, [],
        "no node has served yet",
        "a pod that starts alone waits for 15 s. After that, look up [each node's detail](../troubleshooting.md#a-standby-is-not-ready)";
    ConfigMapMissing: Kubernetes, Fault, Private, Never, [],
        "a ConfigMap of `asterisk.config` does not exist",
        "create it, or correct the name; nothing else is needed";
    ConfigMapEntryMissing: Kubernetes, Fault, Private, Never, [],
        "a ConfigMap lacks a key to which `sources` assigns a path",
        "create it, or correct the name; nothing else is needed";
    ApprovalNeeded: Kubernetes, Fault, Public, Never, [HoldsRollout],
        "pods are to be replaced, and `rollout.approval` is Manual",
        "run the message's command when the pods may be replaced: [holding a rollout](../kubernetes/upgrade.md#holding-a-rollout)";
    RolloutPaused: Kubernetes, Fault, Public, Never, [HoldsRollout],
        "pods are to be replaced, and the cluster is paused",
        "resume it when the pods may be replaced: [holding a rollout](../kubernetes/upgrade.md#holding-a-rollout)";
    ContainerCrashLoop: Kubernetes, Fault, Public, Never, [],
        "a container other than Asterisk's exits repeatedly",
        "read the container's log. If it is `seed`, the [pods' user](../platform.md#another-user-id-and-openshift) may not read a file of the image. If it is `sidecar`, with exit code 2, the timings are too short for 2 or 4 nodes ([rules](../timings.md#rules))";
    ContainerNotCreated: Kubernetes, Fault, Public, Never, [],
        "kubelet cannot make a container",
        "the message has kubelet's error, such as a Secret of `asterisk.env` that does not exist";
    ImageUnavailable: Kubernetes, Fault, Public, Never, [],
        "an image cannot be pulled",
        "correct its name, or set `imagePullSecrets`";
    InvalidSpec: Kubernetes, Fault, Public, Never, [Stalls],
        "the spec breaks a rule that the API server could not check",
        "change the spec as the message says";
    LedByAnotherOperator: Kubernetes, Fault, Public, Never, [],
        "two operators see this cluster; this one leaves it alone",
        "[move the operator](../kubernetes/maintenance.md#move-the-operator), or give each its `watchNamespaces`";
    MissingRight: Command, Fault, Public, Never, [],
        "the API server refuses you, which says nothing about the cluster",
        "get [the right](../cli.md#which-cluster) that the message names";
    NameTaken: Kubernetes, Fault, Public, Never, [],
        "an object of that name lacks the cluster's labels, or has another owner",
        "rename or delete it, or give the cluster another name";
    NoRandom: Kubernetes, Fault, Public, Never, [],
        "the operator got no random bytes for the key",
        "check the random source of the operator's machine";
    ObjectUnreadable: Kubernetes, Fault, Public, Never, [],
        "the API server does not let the operator read an object",
        "read the message. The cause is usually missing rights, a quota or an admission policy";
    ObjectNotWritten: Kubernetes, Fault, Public, Never, [],
        "the API server does not let the operator write an object",
        "read the message. The cause is usually missing rights, a quota or an admission policy";
    ConfigMapUnreadable: Kubernetes, Fault, Private, Never, [],
        "the API server does not let the operator read a ConfigMap of Asterisk's files",
        "read the message. The cause is usually missing rights, a quota or an admission policy";
    OldPodsRemain: Kubernetes, Fault, Public, Never, [],
        "pods of a deleted cluster of this name have not ended yet",
        "wait; if their machine is lost, [say so](../kubernetes/maintenance.md#replace-a-machine)";
    OneMachine: Kubernetes, Fault, Public, Never, [],
        "a standby is ready, but the loss of one machine would still stop the service: it has most of the pods, or a pod and the only API server, or the load balancer excludes the standbys' machines",
        "follow the message; see [which machines the pods need](../kubernetes/maintenance.md#which-machines-the-pods-need)";
    MachineAvoided: Kubernetes, Fault, Public, Never, [OwnCondition],
        "the active's machine is being deleted or is excluded from load balancers, and [the role has not left it](../kubernetes/maintenance.md#machines-that-the-role-leaves) yet",
        "the message says what the move waits for, and how to move at once";
    OperatorAway: Command, Fault, Public, Never, [],
        "the operator does not run, so [its status does not count](../cli.md#status)",
        "start the operator; failovers do not need it";
    OperatorUnknown: Command, Fault, Public, Never, [],
        "the operator's Lease cannot be read, so [its status does not count](../cli.md#status)",
        "see whether the operator runs; failovers do not need it";
    PodRefused: Kubernetes, Fault, Public, Never, [],
        "a quota, a limit range, Pod Security, an admission policy or a missing PriorityClass keeps a pod from being made",
        "change that rule, or [what the pods ask for](install.md#resources-and-placement)";
    ReportUnreadable: Kubernetes, Fault, Public, Never, [BlockedPath],
        "a pod answers on TCP 8081, but not with [its sidecar's key](../../SECURITY.md#operator-and-sidecars), or not with a report that the operator can parse; the status shows what the other nodes know",
        "upgrade the operator to the sidecar's release; check that the sidecar reaches the API server, and that no proxy or other program answers on that port";
    Hibernating: Kubernetes, Pending, Public, Never, [],
        "[`spec.hibernate`](../kubernetes/maintenance.md#stop-a-cluster-for-the-night) stops the pods",
        "set it to false";
    Hibernated: Kubernetes, Fault, Public, Never, [],
        "[`spec.hibernate`](../kubernetes/maintenance.md#stop-a-cluster-for-the-night) has stopped the pods",
        "set it to false";
    HibernationRefused: Kubernetes, Fault, Public, Never, [],
        "`spec.hibernate` would lose data that is on no volume, or on one whose claim is deleted; the pods keep running",
        "give the cluster volumes, or accept the loss as the message says";
    RestoreUnconfirmed: Kubernetes, Fault, Public, Never, [],
        "a cluster in mode Host was restored or copied, and the original may still hold the floating addresses",
        "stop the original, then run the message's command: [restore a namespace](../backup.md#restore-a-namespace-with-velero-or-another-tool)";
    RolloutStuck: Kubernetes, Fault, Public, Never, [],
        "a new pod is not ready after two minutes; or the `check` of `network.commands` fails in it; or the active has not handed over for five minutes; or an old pod has [the only copy of the data](../kubernetes/upgrade.md#the-only-copy-of-the-data), or is not ready and may not be replaced. The active keeps serving",
        "correct the spec or roll the chart back: a pod that never became ready is then replaced at once. For the other causes, follow the message";
    LoadBalancerPending: Kubernetes, Fault, Public, Never, [],
        "no load balancer has given the Service an address, or with `keepService` the floating one, so phones cannot reach it",
        "wait a few minutes; then read the Events of the Service, and check [the setup of MetalLB](../networks/metallb.md#when-phones-do-not-get-through)";
    ServiceFixed: Kubernetes, Fault, Private, Never, [Stalls],
        "the Service's address or class cannot be changed as you ask; all else is applied",
        "ask for another one, or follow the steps for [fixed addresses](../load_balancers.md#fixed-addresses-and-ports)";
    ServiceRefused: Kubernetes, Fault, Private, Never, [Stalls],
        "Kubernetes refuses the address or port that you ask for the Service; all else is applied",
        "ask for another one, or follow the steps for [fixed addresses](../load_balancers.md#fixed-addresses-and-ports)";
    SecretMissing: Kubernetes, Fault, Public, Never, [OwnCondition],
        "a Secret that the pods mount does not exist. Running pods go on, and no new one starts",
        "create it, or correct its name. The one with the token or the heartbeat key can be [made anew](../secrets.md#a-key-that-was-replaced-outright)";
    SidecarUnreachable: Kubernetes, Fault, Public, Never, [BlockedPath],
        "the operator does not reach TCP 8081 of a running pod",
        "open the port to the operator's namespace, for example with [`network.policy`](../platform.md#networkpolicy)";
    Unschedulable: Kubernetes, Fault, Public, Never, [],
        "no machine takes the pod",
        "add one, or relax the placement";
    UpgradeQueued: Kubernetes, Pending, Public, Never, [],
        "an upgrade of pbx-ha waits for other clusters",
        "wait";
    UpgradeStopped: Kubernetes, Fault, Public, Never, [],
        "an upgrade of pbx-ha is stuck at the cluster that the message names",
        "[mend that cluster, or leave it out](../kubernetes/upgrade.md#upgrade-many-clusters)";
    VolumeFixed: Kubernetes, Fault, Public, Never, [Stalls],
        "a claim is not as `spec.asterisk.storage` asks, and Kubernetes does not change that; all else is applied",
        "read the message. To get a new claim, [move the node](../storage.md#move-a-node-to-another-volume), unless its claim has the only copy";
    VolumeNotGrown: Kubernetes, Fault, Public, Never, [Stalls],
        "Kubernetes or the driver does not enlarge a claim; all else is applied",
        "read the message. To get a new claim, [move the node](../storage.md#move-a-node-to-another-volume), unless its claim has the only copy";
    VolumeGrowing: Kubernetes, Pending, Public, Never, [],
        "a claim has less than it asks for; the message quotes Kubernetes' resize condition",
        "wait; see the claim's Events, or set `size` back";
    VolumePending: Kubernetes, Fault, Public, Never, [],
        "a pod waits for the volume of its claim, or for a claim that does not exist; the other nodes serve",
        "supply what the message names: a StorageClass that makes volumes, or the machine or zone that has the volume. The claim may hold the only copy: do not delete it while the status says `DataAway`";
    VolumeRefused: Kubernetes, Fault, Public, Never, [],
        "Kubernetes refuses the claim or its labels, usually because of a quota; the pods stay as they are",
        "raise the quota, or change `spec.asterisk.storage`";
    NodeDead: Command, Fault, Public, Never, [],
        "a node does not answer, or does not run",
        "mend the other problem that names it; otherwise start its machine, or read its log";
    NotAsked: Command, Fault, Public, Never, [],
        "a sidecar cannot be asked from here",
        "read the error in the message";
    Draining: Command, Pending, Public, Never, [],
        "a former active still carries calls",
        "wait; `fence` cuts them";
    NotReady: Command, Fault, Public, Never, [],
        "a node could not take over, or does not serve yet",
        "if that lasts, look up [its detail](../troubleshooting.md#a-standby-is-not-ready)";
    Unhealthy: Command, Fault, Public, Never, [],
        "a node's health is not Good",
        "mend what the sensors in the message watch";
    Paused: Command, Fault, Public, Never, [],
        "failovers are paused",
        "run `resume`";
    KeyRotation: Command, Fault, Public, Never, [],
        "there are two heartbeat keys",
        "run `rotate-key`";
    NotObserved: Command, Fault, Public, Never, [],
        "the operator has not seen the last change of the PbxCluster",
        "if that lasts, see whether it runs";
    StandbyNotReady: Kubernetes, Fault, Public, Never, [SumsUpNodes],
        "a standby runs, but could not take over",
        "mend what the message names, or look up [its detail](../troubleshooting.md#a-standby-is-not-ready)";
    StandbyMissing: Kubernetes, Fault, Public, Never, [SumsUpNodes],
        "no standby runs",
        "start its pod or machine; the message says what it waits for";
    Creating: Kubernetes, Pending, Public, Never, [],
        "pods are being made",
        "wait";
    Rolling: Kubernetes, Pending, Public, Never, [],
        "pods are being replaced",
        "wait";
    Applying: Kubernetes, Pending, Public, Never, [],
        "a ConfigMap of Asterisk's files has changed, and not every node runs the new files yet",
        "wait";
    Resizing: Kubernetes, Pending, Public, Never, [],
        "the number of nodes changes",
        "wait";
    WaitsForNodes: Kubernetes, Pending, Public, Never, [],
        "not all nodes use the new heartbeat key yet",
        "wait";
    AllNodesReady: Kubernetes, Good, Public, Never, [],
        "a node serves, and all others could take over",
        "nothing";
    NodeServes: Kubernetes, Good, Public, Never, [],
        "a node serves",
        "nothing";
    StandbyReady: Kubernetes, Good, Public, Never, [],
        "a standby could take over",
        "nothing";
    Complete: Kubernetes, Good, Public, Never, [],
        "all pods have the present configuration",
        "nothing";
    OldKeyRefused: Kubernetes, Good, Public, Never, [],
        "all nodes use only the new heartbeat key",
        "nothing";
}
