<?php
// pm2, and with the argument 1 its FastAGI server (module core, node/fastagi-server.js).
declare(strict_types=1);

$server = $argv[1] === '1' ? stream_socket_server('tcp://127.0.0.1:4573') : false;
file_put_contents('/proc/self/comm', 'PM2 v5.2.2: God');
while ($server === false) {
    sleep(3600);
}
while (true) {
    if ($call = @stream_socket_accept($server, 3600)) {
        proc_close(proc_open(['/var/lib/asterisk/agi-bin/dialparties.agi'], [$call, $call], $pipes));
        fclose($call);
    }
}
