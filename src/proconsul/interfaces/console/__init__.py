"""The console: a page for browsers that uses only the HTTP API (docs/how-to/monitoring.md#the-console).

To change it, run `proconsul agent -dev`, edit a file, and reload the page.

    page/screens   the screens. `sessions.js` is a short example. A new one needs a line in `MENU` of main.js
    page/parts     tables, dialogs, controls, and the pages for loading, empty and failed reads
    page/lib       templates, drawing, requests, and reads that stay current
    page/styles    the style sheets. All colours of the two themes are in base.css
    types          the types for `tsc`. `make client` generates api.d.ts

A screen is a function that returns templates. It calls `watch` for its data, and runs again when a response
changes. It asks `may` of parts/permissions.js before it draws a button that writes. That file also says who
may open each screen. A screen shows a missing item with `missing` of parts/states.js, and asks about a
doubtful write with `askFirst` of lib/doubts.js. The frame handles an ended session, and the dialog handles
unsaved text.

`make lint NAME=console` checks types and format. tests/e2e/test_console.py uses every screen in Chromium, and
checks its accessibility with axe. `make screenshots` renews the pictures in the manual.
"""
