/** The check of `identify` runs in its own process. The check cannot block the owner, and a query cannot block the check. */
import { existsSync } from 'node:fs'
import { fileURLToPath } from 'node:url'
import { expect, test } from 'vitest'
import { get, post, startNode, temporaryFolder } from '../cli/headrace.ts'
import { partsOf } from './processes.ts'

const app = fileURLToPath(new URL('identified.mjs', import.meta.url))

test('an identify check that loops forever or exits its process returns 503, and other commands continue', async ({ onTestFinished }) => {
  const folder = temporaryFolder()
  onTestFinished(() => folder.drop())
  const node = await startNode(app, folder.path)
  const owners = partsOf(node.child.pid as number, 'owner')
  const send = (user: string, id: string): ReturnType<typeof post> => post(node.url, 'who.sends', id, {}, { 'x-user': user })
  expect(await send('ann', 'first')).toMatchObject({ status: 200, body: { result: { id: 'ann' } } })
  for (const fault of ['loop', 'exit']) {
    let hasResponded = false
    const bad = send(fault, fault).finally(() => {
      hasResponded = true
    })
    // The identity of 'ann' is cached, so her requests do not need the check.
    for (let n = 0; n < 5 || !hasResponded; n++) expect(await send('ann', `${fault}-${n}`)).toMatchObject({ status: 200 })
    expect(await bad).toMatchObject({ status: 503, body: { code: 'identify-failed' } })
  }
  await expect.poll(async () => (await send('bob', 'after')).status, { timeout: 20_000 }).toBe(200)
  expect(partsOf(node.child.pid as number, 'owner')).toEqual(owners)
  expect(await node.stop()).toMatchObject({ code: 0 })
})

test('an unhandled rejection in an identify check or in an input schema crashes no process', async ({ onTestFinished }) => {
  const folder = temporaryFolder()
  onTestFinished(() => folder.drop())
  const node = await startNode(app, folder.path)
  const parts = (): number[] => (['owner', 'reader'] as const).flatMap((part) => partsOf(node.child.pid as number, part))
  const before = parts()
  expect(await post(node.url, 'who.sends', '1', {}, { 'x-user': 'reject' })).toMatchObject({ status: 200 })
  expect(await post(node.url, 'who.checked', '2', { name: 'bad' })).toMatchObject({ status: 500, body: { code: 'handler-failed' } })
  expect(await post(node.url, 'who.checked', '3', { name: 'good' })).toMatchObject({ status: 200 })
  expect(await post(node.url, 'who.sends', '4', {}, { 'x-user': 'ann' })).toMatchObject({ status: 200 })
  expect(parts()).toEqual(before)
  expect((await node.stop()).stdout).toContain('has an unhandled promise rejection')
})

test('a new caller is identified, and its command is committed, while a query blocks the reader', async ({ onTestFinished }) => {
  const folder = temporaryFolder()
  onTestFinished(() => folder.drop())
  const node = await startNode(app, `${folder.path}/data`, [], { environment: { WITH_QUERY: '1' } })
  const file = `${folder.path}/hangs`
  get(`${node.url}/queries/who.hangs?file=${file}`).catch(() => undefined)
  await expect.poll(() => existsSync(file), { timeout: 20_000 }).toBe(true)
  const response = await post(node.url, 'who.sends', 'during', {}, { 'x-user': 'bob' })
  const metrics = await (await fetch(`${node.url}/metrics`)).text()
  await node.stop('SIGKILL')
  expect(response).toMatchObject({ status: 200, body: { result: { id: 'bob' } } })
  expect(metrics).toContain('headrace_processes{process="authenticator"} 1')
})
