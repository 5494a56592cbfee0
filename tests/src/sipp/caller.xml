<?xml version="1.0" encoding="ISO-8859-1" ?>
<!DOCTYPE scenario SYSTEM "sipp.dtd">
<!-- A phone that calls, holds, and ends the call. As RFC 3261 wants it, what belongs to a call goes where the Contact of its answer
     says, not to where the call was placed. Counters: 1 answered, 2 refused, 3 never answered. -->
<scenario name="caller">
  <send retrans="500">
    <![CDATA[

      INVITE sip:[service]@[remote_ip]:[remote_port] SIP/2.0
      Via: SIP/2.0/UDP [local_ip]:[local_port];rport;branch=[branch]
      From: <sip:caller@[local_ip]:[local_port]>;tag=[pid]-[call_number]
      To: <sip:[service]@[remote_ip]:[remote_port]>
      Call-ID: [call_id]
      CSeq: 1 INVITE
      Contact: <sip:caller@[local_ip]:[local_port]>
      Max-Forwards: 70
      Content-Type: application/sdp
      Content-Length: [len]

      v=0
      o=- 1 1 IN IP[local_ip_type] [local_ip]
      s=-
      c=IN IP[media_ip_type] [media_ip]
      t=0 0
      m=audio [media_port] RTP/AVP 0
      a=rtpmap:0 PCMU/8000

    ]]>
  </send>
  <recv response="100" optional="true" timeout="10000" ontimeout="2"></recv>
  <recv response="180" optional="true" timeout="10000" ontimeout="2"></recv>
  <recv response="183" optional="true" timeout="10000" ontimeout="2"></recv>
  <recv response="503" optional="true" timeout="10000" ontimeout="2" next="1"></recv>
  <recv response="200" rrs="true" timeout="10000" ontimeout="2">
    <action>
      <ereg regexp="sip:([^@>]*@)?([0-9.]+):([0-9]+)" search_in="hdr" header="Contact:" check_it="true" assign_to="1,2,3,4"/>
      <setdest host="[$3]" port="[$4]" protocol="UDP"/>
    </action>
  </recv>
  <Reference variables="1,2"/>
  <send counter="1">
    <![CDATA[

      ACK [next_url] SIP/2.0
      Via: SIP/2.0/UDP [local_ip]:[local_port];rport;branch=[branch]
      From: <sip:caller@[local_ip]:[local_port]>;tag=[pid]-[call_number]
      To: <sip:[service]@[remote_ip]:[remote_port]>[peer_tag_param]
      Call-ID: [call_id]
      CSeq: 1 ACK
      Max-Forwards: 70
      Content-Length: 0

    ]]>
  </send>
  <pause/>
  <send retrans="500">
    <![CDATA[

      BYE [next_url] SIP/2.0
      Via: SIP/2.0/UDP [local_ip]:[local_port];rport;branch=[branch]
      From: <sip:caller@[local_ip]:[local_port]>;tag=[pid]-[call_number]
      To: <sip:[service]@[remote_ip]:[remote_port]>[peer_tag_param]
      Call-ID: [call_id]
      CSeq: 2 BYE
      Max-Forwards: 70
      Content-Length: 0

    ]]>
  </send>
  <recv response="200" next="3"></recv>
  <label id="1"/>
  <send counter="2" next="3">
    <![CDATA[

      ACK sip:[service]@[remote_ip]:[remote_port] SIP/2.0
      [last_Via:]
      From: <sip:caller@[local_ip]:[local_port]>;tag=[pid]-[call_number]
      [last_To:]
      Call-ID: [call_id]
      CSeq: 1 ACK
      Max-Forwards: 70
      Content-Length: 0

    ]]>
  </send>
  <label id="2"/>
  <nop counter="3"></nop>
  <label id="3"/>
</scenario>
