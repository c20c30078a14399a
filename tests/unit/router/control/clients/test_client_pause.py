from __future__ import annotations

from router.control.clients.client_pause import ClientPause


def test_a_hold_and_a_client_pause_end_independently() -> None:
    now = [0.0]
    pause = ClientPause(clock=lambda: now[0])
    pause.hold("failover", 100)
    pause.extend("all", 10)
    assert pause.state == ("all", 100)
    now[0] = 10
    assert pause.state == ("write", 100)
    pause.end()
    assert pause.state == ("write", 100)
    pause.extend("write", 5)
    del pause.holds["failover"]
    assert pause.state == ("write", 15)
