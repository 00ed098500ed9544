/** Uses the built package in a project that has installed Drizzle 1.0 as `drizzle-orm`. */
import { spawnSync } from 'node:child_process'
import { cpSync, mkdirSync, readdirSync, readFileSync, symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, test } from 'vitest'
import { root } from '../structure/tree.ts'
import { temporaryFolder } from '../support/apps.ts'

/** Runs Node.js in a new project with the given files. Headrace is copied, because a link would find the repository's Drizzle. */
function runInProject(files: Readonly<Record<string, string>>, ...commands: readonly string[][]): string[] {
  const project = temporaryFolder()
  const modules = join(project, 'node_modules')
  mkdirSync(modules)
  for (const name of readdirSync(join(root, 'node_modules')).filter((each) => !/^(?:\.|drizzle-orm$|headrace$)/.test(each)))
    symlinkSync(join(root, 'node_modules', name), join(modules, name === 'drizzle-orm-1' ? 'drizzle-orm' : name))
  for (const part of ['package.json', 'dist/bundle', 'dist/types'])
    cpSync(join(root, part), join(modules, 'headrace', part), { recursive: true })
  for (const [name, text] of Object.entries(files)) writeFileSync(join(project, name), text)
  return commands.map((args) => {
    const { status, stdout, stderr } = spawnSync(process.execPath, args, { cwd: project, encoding: 'utf8', timeout: 240_000 })
    expect(status, stdout + stderr).toBe(0)
    return stdout + stderr
  })
}

const program = `
import { accept, command, defineApp } from 'headrace'
import { drizzleFor } from 'headrace/drizzle'
import { sqlite } from 'headrace/sqlite'
import { createTestApp } from 'headrace/testing'
import { integer, sqliteTable } from 'drizzle-orm/sqlite-core'
import { z } from 'zod'
const item = sqliteTable('item', { isNew: integer({ mode: 'boolean' }) })
const shop = sqlite('shop', { schema: 'create table item (isNew integer)' })
const orm = drizzleFor(shop, { schema: { item } })
const run = async ({ databases }) => accept(await orm(databases.shop).insert(item).values({ isNew: true }).returning())
const add = command('item.add', { input: z.object({}), key: () => 'item', databases: { shop }, run })
createTestApp(defineApp({ name: 'shop', commands: [add] })).then(async (app) => {
  console.log(JSON.stringify((await app.submit(add, {})).result))
  await app.stop()
})`

test('a command uses Drizzle 1.0, in an ES module and in CommonJS', () => {
  const files = { 'a.mjs': program, 'b.cjs': program.replace(/import (.*) from (.*)/g, 'const $1 = require($2)') }
  expect(runInProject(files, ['a.mjs'], ['b.cjs'])).toEqual(['[{"isNew":true}]\n', '[{"isNew":true}]\n'])
})

test('the clients have the types of Drizzle 1.0, in an ES module and in CommonJS', () => {
  const text = readFileSync(new URL('drizzle-1-types.txt', import.meta.url), 'utf8')
  const flags = '--module nodenext --types node --strict --exactOptionalPropertyTypes --skipLibCheck --declaration --emitDeclarationOnly'
  runInProject({ 'a.mts': text, 'b.cts': text }, ['node_modules/typescript-7/bin/tsc', ...flags.split(' '), 'a.mts', 'b.cts'])
})
