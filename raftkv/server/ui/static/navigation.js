// Addresses such as "#/job?name=mnist", and the browser's history.
//
// Each entry of the history stores its position, so that a navigation that the user cancels can be undone.

let position = 0;
let shown = "";

/** Returns the address of a view, without empty parameters. */
export function address(view, parameters = {}) {
  const given = Object.entries(parameters).filter(([, value]) => value !== "" && value !== null && value !== undefined);
  return `#/${view}${given.length ? `?${new URLSearchParams(given)}` : ""}`;
}

/** Returns the view and the parameters of the current address. */
export function currentView() {
  const [path, parameters = ""] = location.hash.replace(/^#\/?/, "").split("?");
  return { view: path || "cluster", parameters: Object.fromEntries(new URLSearchParams(parameters)) };
}

/** Navigates. `replace` only changes the address of the current entry. */
export function go(view, parameters = {}, replace = false) {
  if (replace) history.replaceState(position, "", (shown = address(view, parameters)));
  else location.hash = address(view, parameters);
}

/** Calls `moved()` after each navigation, unless `mayLeave()` resolves to false. Returns a function that ends this. */
export function onNavigation(mayLeave, moved) {
  position = history.state ?? position;
  accept();
  let asking = false;

  function accept() {
    history.replaceState(position, "");
    shown = location.hash;
  }

  async function changed() {
    if (history.state === null) history.replaceState(position + 1, "");
    if (asking || location.hash === shown) return;
    asking = true;
    const leaves = await mayLeave();
    asking = false;
    if (leaves) {
      position = history.state ?? position + 1;
      accept();
      moved();
    } else if (history.state !== position) {
      history.go(position - history.state);
    } else {
      history.replaceState(position, "", shown);
    }
  }

  addEventListener("hashchange", changed);
  return () => removeEventListener("hashchange", changed);
}
