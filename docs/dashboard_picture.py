"""Draws docs/pictures/dashboard.svg from the dashboard of a real cluster, after `make test-ui`: `.venv/bin/python docs/dashboard_picture.py`.

Chromium lays the page out, and each box, text and chart is copied with its position and computed style.
"""

import shutil
from pathlib import Path

from playwright.sync_api import sync_playwright

from raftkv.testing import Cluster

TO_SVG = """async () => {
  const parts = [], round = (number) => +number.toFixed(1);
  const place = (box) => `x="${round(box.x)}" y="${round(box.y)}" width="${round(box.width)}" height="${round(box.height)}"`;
  function text(node, style) {
    const range = new Range();
    range.setStart(node, node.length - node.data.trimStart().length);
    range.setEnd(node, node.data.trimEnd().length);
    const box = range.getBoundingClientRect();
    let words = (style.textTransform === "uppercase" ? node.data.toUpperCase() : node.data).trim();
    if (!words || !box.width || box.y > innerHeight) return;
    words = words.replaceAll("&", "&amp;").replaceAll("<", "&lt;");
    parts.push(`<text x="${round(box.x)}" y="${round(box.y + 0.8 * box.height)}" textLength="${round(box.width)}"` +
      ` font-size="${style.fontSize}" font-weight="${style.fontWeight}" fill="${style.color}"` +
      `${style.fontFamily.includes("monospace") ? ' font-family="monospace"' : ""}>${words}</text>`);
  }
  function drawing(svg, box) {
    for (const shape of svg.querySelectorAll("*"))
      for (const name of ["fill", "fill-opacity", "opacity", "stroke", "stroke-linecap", "stroke-width", "vector-effect"])
        shape.setAttribute(name, getComputedStyle(shape).getPropertyValue(name));
    parts.push(`<svg ${place(box)} viewBox="${svg.getAttribute("viewBox")}" preserveAspectRatio="none">${svg.innerHTML}</svg>`);
  }
  async function visit(element) {
    const box = element.getBoundingClientRect(), style = getComputedStyle(element);
    if (style.display === "none" || box.y > innerHeight || box.bottom < 0 || box.right < 0 || box.width === 1) return;
    if (element instanceof SVGElement) return drawing(element, box);
    if (element instanceof HTMLImageElement) return parts.push(`<svg ${place(box)}>${await (await fetch(element.src)).text()}</svg>`);
    const fill = style.backgroundColor === "rgba(0, 0, 0, 0)" ? "none" : style.backgroundColor;
    const stroke = parseFloat(style.borderRightWidth) ? style.borderRightColor : "none";
    const radius = round(Math.min(parseFloat(style.borderRadius), box.height / 2));
    if (fill !== "none" || stroke !== "none") parts.push(`<rect ${place(box)} rx="${radius}" fill="${fill}" stroke="${stroke}"/>`);
    for (const [side, y] of [["Top", box.top], ["Bottom", box.bottom]])
      if (stroke === "none" && parseFloat(style[`border${side}Width`]))
        parts.push(`<path d="M${round(box.x)} ${round(y)}h${round(box.width)}" stroke="${style[`border${side}Color`]}"/>`);
    const dot = getComputedStyle(element, "::before"), size = parseFloat(dot.width);
    if (dot.content === '""' && size) {
      const at = new DOMRect(box.x + parseFloat(style.paddingLeft), box.y + (box.height - size) / 2, size, size);
      parts.push(`<rect ${place(at)} rx="${size}" fill="${dot.backgroundColor}"/>`);
    }
    for (const child of element.childNodes) child instanceof Element ? await visit(child) : text(child, style);
  }
  await visit(document.documentElement);
  return `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 ${innerWidth} ${innerHeight}" font-family="system-ui, sans-serif">` +
    `\\n${parts.join("\\n")}\\n</svg>\\n`;
}"""
OFFLINE = ["--disable-quic", "--disable-background-networking", "--disable-component-update", "--disable-sync"]


def main() -> None:
    """Writes keys for some seconds, so that the charts have data."""
    with Cluster(3) as cluster, sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=["--disable-gpu", *OFFLINE])
        page = browser.new_page(viewport={"width": 1380, "height": 494})
        page.goto(f"{cluster.leader().client_url}/ui/#/cluster")
        client = cluster.client(timeout=30)
        for number in range(300):
            client.put(f"/jobs/{number}/state", "running")
            page.wait_for_timeout(30)
        (Path(__file__).parent / "pictures/dashboard.svg").write_text(page.evaluate(TO_SVG))


if __name__ == "__main__":
    main()
