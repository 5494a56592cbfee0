# Endpoints, queues, mailboxes and call records in your PostgreSQL (docs/database.md).
# Load examples/database.sql, enter the server and the login below, then: kubectl apply -f examples/database.yaml
apiVersion: v1
kind: Secret
metadata: {name: realtime-login}
stringData:
  res_odbc.conf: |
    [office]
    dsn = office
    username = asterisk
    password = change-me-database
    pre-connect = yes
    max_connections = 20
    connect_timeout = 2
    ; While the database is away, Asterisk tries it once a second, and not for every query.
    negative_connection_cache = 1
---
apiVersion: v1
kind: ConfigMap
metadata: {name: realtime-asterisk}
data:
  odbc.ini: |
    [office]
    Driver = PostgreSQL Unicode
    Servername = postgres.example.com
    Database = asterisk
    # Without these, Asterisk waits up to 15 minutes for a server that has gone silent.
    pqopt = tcp_user_timeout=5000 keepalives_idle=2 keepalives_interval=1
  extconfig.conf: |
    [settings]
    ps_endpoints => odbc,office
    ps_auths => odbc,office
    ps_aors => odbc,office
    queues => odbc,office
    queue_members => odbc,office
    voicemail => odbc,office
  sorcery.conf: |
    ; Contacts stay in AstDB, which pbx-ha replicates.
    [res_pjsip]
    endpoint = config,pjsip.conf,criteria=type=endpoint
    endpoint = realtime,ps_endpoints
    auth = config,pjsip.conf,criteria=type=auth
    auth = realtime,ps_auths
    aor = config,pjsip.conf,criteria=type=aor
    aor = realtime,ps_aors
  cdr_adaptive_odbc.conf: |
    [calls]
    connection = office
    table = cdr
    ; Asterisk's own schema has a column "end", which PostgreSQL takes only in quotes. For MariaDB, leave this line out.
    quoted_identifiers = "
    alias start => calldate
  cdr.conf: |
    ; Master.csv also has the calls that end while the database is away.
    [general]
    [csv]
    loguniqueid = yes
    loguserfield = yes
  pjsip.conf: |
    [global]
    type = global
    ; Call records that wait for the database do not stop new calls.
    taskprocessor_overload_trigger = pjsip_only

    [udp]
    type = transport
    protocol = udp
    bind = 0.0.0.0:5060
  queues.conf: |
    [general]
    persistentmembers = yes
  voicemail.conf: |
    ; The messages are files, which pbx-ha replicates.
    [general]
    format = wav
  extensions.conf: |
    [office]
    exten => _10X,hint,PJSIP/${EXTEN}
    exten => _10X,1,Dial(PJSIP/${EXTEN},20)
     same => n,VoiceMail(${EXTEN}@default,s)

    exten => 400,1,Queue(helpdesk,r)

    exten => 500,1,VoiceMailMain(${CALLERID(num)}@default)
---
apiVersion: pbxha.dev/v1alpha1
kind: PbxCluster
metadata: {name: realtime}
spec:
  asterisk:
    config: {configMap: realtime-asterisk, secrets: [realtime-login]}
