#!/usr/bin/env node
/**
 * The entry point of the command line. It runs one of two bundles of program.ts (`scripts/bundle.mjs`). `headrace start`
 * has a small bundle of its own. Other commands may load an app into this process, so they share their bundle with the
 * package's entry points. The build copies this file to `dist/cli/main.js`, a path that users' process managers may name.
 */
const isStart = process.argv.slice(2).find((word) => word !== '--json') === 'start'
await import(new URL(isStart ? '../bundle/tools/cli/main.js' : '../bundle/program.js', import.meta.url).href)
