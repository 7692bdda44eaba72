// A polling client that chooses the value of `t` for each request.

/** Opens a connection at `holder` without a library. Its first poll and POST have `firstStamp`. */
export async function openRaw(holder, firstStamp, handshakeStamp = "Opening") {
  let path = "/socket.io/?EIO=4&transport=polling";
  const send = async (node, stamp, body) => {
    const response = await fetch(node.url + path + (stamp ? `&t=${stamp}` : ""), { method: body ? "POST" : "GET", body });
    return { status: response.status, body: await response.text() };
  };
  const sid = JSON.parse((await send(holder, handshakeStamp)).body.slice(1)).sid;
  path += `&sid=${sid}`;
  await send(holder, firstStamp, `40${JSON.stringify(await holder.session("ann"))}`);
  const [, id] = (await send(holder, firstStamp)).body.match(/"sid":"(.+?)"/);
  return {
    id,
    send,
    isOpen: async () => (await holder.request("GET", `/api/v1/sockets/${id}`)).ok,
    POST: async (node, stamp) => (await send(node, stamp, '42["ignored"]')).status,
    async GET(node, stamp) {
      await holder.emit(id, 0);
      return (await send(node, stamp)).status;
    },
  };
}
