/* An AGI server beside Asterisk: each call asks for a sound by its path, and hears it. Says what Asterisk answered. */
#include <arpa/inet.h>
#include <signal.h>
#include <stdio.h>
#include <sys/socket.h>
#include <unistd.h>

int main(void) {
  /* PID 1 ignores a signal without a handler, and its pod would then use up the whole grace period. */
  signal(SIGTERM, _exit);
  struct sockaddr_in place = {.sin_family = AF_INET, .sin_port = htons(4573)};
  place.sin_addr.s_addr = htonl(INADDR_LOOPBACK);
  int server = socket(AF_INET, SOCK_STREAM, 0), on = 1;
  setsockopt(server, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on);
  if (bind(server, (struct sockaddr *)&place, sizeof place) || listen(server, 8)) {
    perror("port 4573");
    return 1;
  }
  for (;;) {
    int call = accept(server, NULL, NULL);
    FILE *said = call < 0 ? NULL : fdopen(call, "r");
    char line[1024], sound[256] = "";
    if (!said) continue;
    while (fgets(line, sizeof line, said) && line[0] != '\n')
      sscanf(line, "agi_network_script: %255s", sound);
    dprintf(call, "STREAM FILE /%s \"\"\n", sound);
    if (fgets(line, sizeof line, said)) printf("%s: %s", sound, line);
    fflush(stdout);
    fclose(said);
  }
}
