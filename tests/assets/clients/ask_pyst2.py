"""pyst2, as its documentation has it: an answer, a long list, a command, a call with its events."""
import contextlib
import faulthandler
import sys
import time

from asterisk.manager import Manager, ManagerException

host, port, user, secret = sys.argv[1:]
faulthandler.dump_traceback_later(40, exit=True)
manager = Manager()
events = []
manager.register_event("*", lambda event, _: events.append(event))


def wait(name):
    """The events of this name, once there is one."""
    while not (found := [event for event in events if event.name == name]):
        time.sleep(0.1)
    return found


manager.connect(host, port)
manager.login(user, secret)
print("ping", manager.ping()["Ping"])
manager.send_action({"Action": "DBGetTree", "Family": "same"})
wait("DBGetTreeComplete")
rows = wait("DBGetTreeResponse")
print("list", len(rows), rows[-1]["Key"])
print("command", "Asterisk 22" in str(manager.command("core show version").headers))
answer = manager.originate("Local/hold@default", "", application="Wait", data="1", run_async=True)
print("call", answer["Message"], wait("OriginateResponse")[0]["Response"])
wait("Hangup")
print("events", bool(wait("Newchannel")))
# The library may find the connection closed before it looks for the answer.
with contextlib.suppress(ValueError, ManagerException):
    manager.logoff()
print("logoff")
while manager.connected():
    time.sleep(0.1)
manager.close()
