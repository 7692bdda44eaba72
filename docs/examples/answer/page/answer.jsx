// Shows a chat's latest answer. The chat's id is in the URL, so that a reload and a second tab resume it.
// @jsxRuntime automatic
import { useChat } from "@ai-sdk/react";
import { TidingsChatTransport } from "@tidings/client/ai";
import { useEffect, useState } from "react";
import { client, post, user } from "../../lib/page/common.js";

const transport = new TidingsChatTransport({ client, channel: "answer", headers: { "x-user": user } });
const linkedChat = new URLSearchParams(location.search).get("chat");
const id = linkedChat ?? crypto.randomUUID();

export function Answer() {
  const [ending, setEnding] = useState("");
  const onFinish = ({ isAbort, isError }) => setEnding(isError ? "failed" : isAbort ? "stopped" : "done");
  const { messages, setMessages, sendMessage, status, error } = useChat({ id, transport, resume: Boolean(linkedChat), onFinish, throttle: 50 });
  const isRunning = status === "submitted" || status === "streaming";
  const text = messages.findLast(({ role }) => role === "assistant")?.parts.map((part) => part.text).join("") ?? "";

  useEffect(() => {
    if (status === "streaming") history.replaceState(null, "", `?${new URLSearchParams({ user, chat: id })}`);
  }, [status]);

  function ask() {
    setMessages([]);
    void sendMessage({ text: "List the first 2,000 primes." });
  }

  return (
    <>
      <div className="row">
        <button className="primary" id="ask" disabled={isRunning} onClick={ask}>List the first 2,000 primes</button>
        <button id="stop" disabled={!isRunning} onClick={() => transport.stop(id)}>Stop</button>
        <button id="kill" onClick={() => post("/kill")}>Kill a node</button>
        <small id="progress">{text && `${text.split(" ").length - 1} primes${isRunning ? "…" : `, ${ending}`}`}</small>
      </div>
      <p role="alert">{error?.message}</p>
      <main className="card log"><p id="answer">{text}</p></main>
    </>
  );
}
