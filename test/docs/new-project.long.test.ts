/** Checks that a project created by `headrace new` runs as its README describes. */
import { mkdirSync, readdirSync, readFileSync, symlinkSync, writeFileSync } from 'node:fs'
import path from 'node:path'
import { afterAll, beforeAll, expect, test } from 'vitest'
import { freePort, serverMissing } from '../support/dev-servers/servers.ts'
import { get, headrace, onlyDocument, post, spawnHeadrace } from '../cli/headrace.ts'
import { skipSuffix } from '../crash/disk.ts'
import { packageJson, root } from '../structure/tree.ts'
import { temporaryFolder } from '../support/apps.ts'
import { newDatabase } from '../support/shared-servers.ts'
import { InstalledApp, installMsMax } from './installed-app.ts'

const missing = serverMissing('postgres')

let place: InstalledApp
beforeAll(async () => {
  place = await InstalledApp.open(`cd ../headrace
    mkdir examples/wallet/data && touch examples/wallet/data/wallet.sqlite examples/deploy/.env
    node scripts/setup.mjs && npx headrace new ../shop`)
}, installMsMax)
afterAll(() => place.drop())

const siblingPath = (name: string): string => path.join(place.folder, '..', name)

async function expectToRun(folder: string, environment: Readonly<Record<string, string>> = {}): Promise<void> {
  expect(await place.shell('npm run check && npm test', folder)).toMatch(/pass 2/)
  const url = `http://127.0.0.1:${await freePort()}`
  const dev = spawnHeadrace(['run', 'dev'], {
    cwd: folder,
    main: (await place.shell('command -v npm')).trim(),
    environment: { ...environment, HEADRACE_PORT: new URL(url).port },
  })
  try {
    await dev.line(/Ctrl-C stops it/)
    await post(url, 'stock.add', '1', { sku: 'pen', units: 3 })
    expect((await post(url, 'order.buy', '1', { sku: 'pen', buyer: 'ann', units: 2 })).body).toMatchObject({ status: 'committed' })
    expect((await post(url, 'order.buy', '2', { sku: 'pen', buyer: 'bob', units: 2 })).body).toMatchObject({ code: 'sold-out' })
    expect((await get(`${url}/queries/stock.left?sku=pen`)).body).toEqual({ sku: 'pen', units: 1 })
  } finally {
    dev.child.kill()
  }
  expect((await dev.ended).stderr).toContain('committed  command=order.buy id=1 key=pen')
}

test('a SQLite project passes its checks and serves requests, and its test fails when the app has a bug', async () => {
  const folder = siblingPath('shop')
  await expectToRun(folder)
  expect(readFileSync(path.join(folder, 'README.md'), 'utf8').trimEnd().split('\n').length).toBeLessThanOrEqual(10)
  expect(readFileSync(path.join(folder, '.gitignore'), 'utf8')).toContain('data')
  const app = path.join(folder, 'app.ts')
  writeFileSync(app, readFileSync(app, 'utf8').replace('item.units < input.units', 'false'))
  await expect(place.shell('npm test', folder)).rejects.toThrow('fail 1')
})

test.skipIf(missing !== null)(
  `a PostgreSQL project created by an installed Headrace passes its checks and serves requests${skipSuffix(missing)}`,
  async () => {
    await place.shell('npx headrace new "../Shop № 2" --database postgres', siblingPath('shop'))
    await expectToRun(siblingPath('Shop № 2'), { DATABASE_URL: await newDatabase('postgres') })
  },
  installMsMax,
)

test('neither creating a project nor adding a package to it prints a warning', async () => {
  expect(place.installOutput + (await place.shell('npm install pg', siblingPath('shop')))).not.toMatch(/npm warn/i)
})

test('the packed tarball excludes data files and .env files that were left in the example folders', async () => {
  const files = await place.shell('tar -tf headrace-*.tgz', siblingPath('shop'))
  expect(files).toContain('examples/wallet/app.ts')
  expect(files).not.toMatch(/wallet\.sqlite|\.env/)
})

test('a published Headrace creates a project that depends on the published version', async () => {
  expect(readFileSync(path.join(root, '.github/workflows/publish.yml'), 'utf8')).toContain('npm pkg set --json published=true')
  const copy = siblingPath('published')
  await place.shell(
    `mkdir ${copy} && cp -R bin dist templates package.json ${copy} && cd ${copy} && npm pkg set --json published=true`,
    place.clone,
  )
  symlinkSync(path.join(root, 'node_modules'), path.join(copy, 'node_modules'))
  const cwd = temporaryFolder()
  const made = await headrace(['new', '2026 Café', '--no-install', '--json'], { cwd, main: path.join(copy, 'bin/headrace.js') })
  expect(onlyDocument(made)).toMatchObject({ name: 'cafe', installed: false })
  expect(readdirSync(path.join(cwd, '2026 Café')).filter((file) => /tgz|node_modules/.test(file))).toEqual([])
  expect(JSON.parse(readFileSync(path.join(cwd, '2026 Café/package.json'), 'utf8'))).toMatchObject({
    dependencies: { headrace: `^${packageJson.version}` },
  })
})

test.each([
  ['shop', 'is not empty: it has app.ts'],
  ['shop/app.ts', 'is a file'],
])('headrace new refuses to overwrite %s', async (target, why) => {
  const cwd = temporaryFolder()
  mkdirSync(path.join(cwd, 'shop'))
  writeFileSync(path.join(cwd, 'shop/app.ts'), 'mine')
  const { code, stderr } = await headrace(['new', target], { cwd })
  expect([code, readdirSync(path.join(cwd, 'shop')), readFileSync(path.join(cwd, 'shop/app.ts'), 'utf8')]).toEqual([2, ['app.ts'], 'mine'])
  expect(stderr).toContain(why)
})
