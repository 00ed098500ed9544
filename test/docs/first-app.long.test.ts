/**
 * Tests the first steps of a new user: packs and installs the package, and follows the README exactly. Then repeats the
 * steps in JavaScript and on PostgreSQL, and tests the plugin with an old version of Fastify.
 */
import { existsSync, readFileSync, symlinkSync } from 'node:fs'
import path from 'node:path'
import { afterAll, beforeAll, describe, expect, test } from 'vitest'
import { serverMissing } from '../support/dev-servers/servers.ts'
import { skipSuffix } from '../crash/disk.ts'
import { root } from '../structure/tree.ts'
import { newDatabase } from '../support/shared-servers.ts'
import { app, checkTypes, fromPack, InstalledApp, installMsMax, readme } from './installed-app.ts'
import { programsOf } from './page.ts'

const missing = serverMissing('postgres')

let installed: InstalledApp
beforeAll(async () => {
  installed = await InstalledApp.open(fromPack)
}, installMsMax)
afterAll(() => installed.drop())

describe('the first app of the README', () => {
  test('installs without a warning, and without a list of the packed files', () => {
    expect(installed.installOutput).toMatch(/added \d+ packages/)
    expect(installed.installOutput).not.toMatch(/npm warn|Tarball Contents/i)
  })

  test('returns the documented responses in TypeScript and JavaScript, and the console, the demo and each component also run', () =>
    installed.expectAllToRun())

  test('compiles without errors under nodenext, bundler, and CommonJS with node16', async () => {
    const output = await installed.shell(checkTypes)
    expect(output).toContain('tsconfig.json')
    expect(output).not.toMatch(/npm warn/i)
    expect(await installed.tsc('--noEmit', '--module', 'esnext', '--moduleResolution', 'bundler')).toBe('')
    installed.write('app.cts', app)
    expect(await installed.tsc('--ignoreConfig', '--noEmit', '--strict', '--skipLibCheck', '--module', 'node16', 'app.cts')).toBe('')
  })

  test.each([
    [
      'a query among the commands',
      app.replace('commands: [like]', 'commands: [likes]'),
      `Type '"query"' is not assignable to type '"command"'`,
    ],
    ['a command without a key', app.replace(/^ +key: .*$/m, ''), "Property 'key' is missing"],
  ])('gets a clear compiler error for %s', async (_, wrong, expectedMessage) => {
    installed.write('wrong.ts', wrong)
    const output = await installed.tsc('--ignoreConfig', '--noEmit', '--strict', '--skipLibCheck', '--module', 'nodenext', 'wrong.ts')
    const [, last] = /((?:^ .*\n)+)/m.exec(output) ?? []
    expect(last?.trimEnd().split('\n').at(-1)).toContain(expectedMessage)
    expect(output).not.toContain('No overload')
  })

  test('is installed with all pages, pictures and examples that the README links to', () => {
    const links = readme.match(/(?<=\]\(|(?:href|src|srcset)=")(?!https?:)[^)#"]+/g) ?? []
    expect(links).not.toEqual([])
    expect(links.filter((link) => !existsSync(path.join(installed.folder, 'node_modules/headrace', link)))).toEqual([])
  })

  test.skipIf(missing !== null)(
    `returns the same responses on PostgreSQL without changes to its commands${skipSuffix(missing)}`,
    async () => {
      const url = await newDatabase('postgres')
      const moved = app.replace(/import \{ sqlite \}.*/, "import { postgres } from 'headrace/postgres'")
      installed.write('moved.ts', moved.replace("sqlite('social', {", `postgres('social', { url: '${url}',`))
      symlinkSync(path.join(root, 'node_modules/pg'), path.join(installed.folder, 'node_modules/pg'))
      expect(await installed.shell('npx headrace migrate moved.ts')).toContain('No problems found.')
      await installed.expectResponses('moved.ts')
    },
  )

  test('can use the Fastify plugin with Fastify 5.10.0', async () => {
    await installed.shell('npm install fastify@5.10.0')
    symlinkSync(path.join(root, 'node_modules/@types'), path.join(installed.folder, 'node_modules/@types'))
    const page = programsOf(readFileSync(path.join(root, 'docs/integrate/fastify.md'), 'utf8'))
    for (const { file, text } of page) installed.write(file, text)
    const options = ['--ignoreConfig', '--strict', '--skipLibCheck', '--module', 'nodenext', '--types', 'node']
    expect(await installed.tsc(...options, ...page.map(({ file }) => file))).toBe('')
    expect(await installed.shell('PORT=0 node own-process.js')).toBe("{ author: 'ann' }\n401\n")
  })
})
