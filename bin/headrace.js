#!/usr/bin/env node
/**
 * `headrace`, as package managers link it. It is not built, so it is there even when
 * an installation from git has skipped the build: otherwise `npx headrace` would
 * find no program, and look for one of that name in the registry.
 */
import { existsSync } from 'node:fs'

const main = new URL('../dist/cli/main.js', import.meta.url)
if (!existsSync(main)) {
  console.error(`error: Headrace is not built: its script "prepare" did not run.
In a clone: npm run build. In a project: install it again and allow that script,
or install a file made by npm pack. docs/start/install.md has the commands.`)
  process.exit(3)
}
await import(main.href)
