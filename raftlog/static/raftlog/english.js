// Django's script counts the selected rows of a change list in the site's language, but raftlog's lists are English.
window.gettext = (text) => text;
window.ngettext = (one, many, count) => count === 1 ? one : many;
