#!/usr/bin/env node
/**
 * The entry point of the command line. `headrace start` runs a bundle of program.ts, which loads faster
 * (`scripts/bundle.mjs`). Other commands may load an app into this process. They use the unbundled files, so that they
 * share modules with the app.
 */
const isStart = process.argv.slice(2).find((word) => word !== '--json') === 'start'
await (isStart ? import(new URL('../bundle/cli/main.js', import.meta.url).href) : import('./program.ts'))
