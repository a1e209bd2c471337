"""An alarm ends with its member."""

from raftkv.pb import rpc


def test_only_the_alarm_of_a_removed_member_is_disarmed(raftkv_node):
    call = raftkv_node.nodes[0].caller.call
    added = call(rpc.MemberAddRequest(peerURLs=["http://127.0.0.1:1"], isLearner=True))
    call(rpc.AlarmRequest(action=rpc.AlarmRequest.ACTIVATE, memberID=added.member.ID, alarm=rpc.CORRUPT))
    call(rpc.AlarmRequest(action=rpc.AlarmRequest.ACTIVATE, memberID=added.header.member_id, alarm=rpc.NOSPACE))
    call(rpc.MemberRemoveRequest(ID=added.member.ID))
    raftkv_node.wait_until(lambda: len(call(rpc.AlarmRequest()).alarms) == 1, "one alarm is left")
    assert call(rpc.AlarmRequest()).alarms[0].memberID == added.header.member_id
