// Views with a search field and a paged table. The URL contains the page and the search.

import { card, h, setText } from "./dom.js";
import { finder, pager, table } from "./table.js";

const PAGE = 50;

/**
 * Creates a view of a list that the node returns in pages.
 *
 * name: of the view and its rows. title: in the menu. heading: above the table. search: placeholder of the search field.
 * tableOptions(): the options of `table`. items(response): the rows of this page; null: unknown. note(response, find): the text beside the heading.
 * link: the text and the address of a related view.
 */
export function list({ name, title, heading = title, search, tableOptions, items, note: noteText, link }) {
  return {
    title,

    open(content, parameters, { go }) {
      let find = parameters.find ?? "";
      let offset = Number(parameters.offset ?? 0);
      const rows = table(tableOptions());
      const pages = pager(name, PAGE, (to) => change({ offset: to }));
      const note = h("span", { class: "note" });
      const field = finder(search, find, (text) => change({ find: text, offset: 0 }));
      content.append(card(heading, { note: [note, link && h("a", { href: link.href }, link.text)], right: field }, rows.element, pages.element));

      function change(changed) {
        ({ find = find, offset = offset } = changed);
        go(name, { find, offset: offset || "" }, true);
        running.restart({ find, offset, limit: PAGE });
      }

      const running = {
        parameters: { find, offset, limit: PAGE },
        update(response) {
          rows.update(items(response) ?? []);
          rows.element.hidden = items(response) === null;
          pages.update(offset, response.found);
          setText(note, noteText(response, find));
        },
      };
      return running;
    },
  };
}
