// The search reads a leading hyphen as "without this word", and rejects two. This makes it require the words of a --flag instead.
// The theme has no hook for queries, so they are edited on their way to its search worker.
const STOP_WORDS = /^(all|at|every|no|only|since|than|who)$/; // in flags, but not in the index

function wordsOfFlag(flag) {
  return flag.split(/[-_]/).filter(Boolean).map((word) => (STOP_WORDS.test(word) ? word : `+${word}`)).join(" ");
}

const postToWorker = Worker.prototype.postMessage;
Worker.prototype.postMessage = function (message, ...rest) {
  if (typeof message?.data === "string") {
    message = { ...message, data: message.data.replace(/["`]?--([\w-]+)["`=]?/g, (_, flag) => ` ${wordsOfFlag(flag)} `) };
  }
  postToWorker.call(this, message, ...rest);
};
