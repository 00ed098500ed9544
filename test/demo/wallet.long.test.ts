/** Tests the wallet example, started as its README describes. In this example, the caller's identity determines which wallet is debited. */
import { execFileSync } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterAll, beforeAll, expect, it } from 'vitest'
import { partitionOfValue } from '../../src/app/routing.ts'
import { headrace, type Node, post, startNode, temporaryFolder, wallet } from '../cli/headrace.ts'

const folder = temporaryFolder()
const readme = readFileSync(join(wallet, '../README.md'), 'utf8').split('\n')
let node: Node

/** Runs the README's lines that match `lines` in a shell, followed by the command `last`. Returns the output. */
const shell = (lines: RegExp, last: string): string =>
  execFileSync('sh', ['-ec', [...readme.filter((line) => lines.test(line)), last].join('\n')], {
    cwd: folder.path,
    encoding: 'utf8',
  }).trim()
const tokenFor = (user: string): string => shell(/^\. |^token\(\)/, `token ${user}`)

beforeAll(async () => {
  const environment = { SECRET: shell(/\.env\.wallet/, 'printenv SECRET') }
  node = await startNode(wallet, join(folder.path, 'data'), [], { environment })
})
afterAll(async () => {
  await node.stop()
  folder.drop()
})

const as = (user: string): { authorization: string } => ({ authorization: `Bearer ${tokenFor(user)}` })
const left = async (user: string): Promise<unknown> => (await fetch(`${node.url}/queries/money.left`, { headers: as(user) })).json()

it('lets each user spend only their own money', async () => {
  for (const [id, to] of ['ann', 'bob'].entries())
    expect(await post(node.url, 'money.pay-in', `in-${id}`, { to, cents: 500 }, as('bank'))).toMatchObject({ status: 200 })
  // All three requests use the same id. Ids are scoped to the caller, so only Ann's second request counts as a reused id.
  const sent = [
    await post(node.url, 'money.send', '1', { to: 'bob', cents: 100 }, as('ann')),
    await post(node.url, 'money.send', '1', { to: 'bob', cents: 200 }, as('ann')),
    await post(node.url, 'money.send', '1', { to: 'ann', cents: 50, from: 'ann' }, as('bob')),
  ]
  expect(sent.map(({ body }) => body['code'] ?? body['result'])).toEqual([{ left: 400 }, 'id-reused', { left: expect.any(Number) }])
  await expect.poll(() => Promise.all([left('ann'), left('bob')]), { timeout: 20_000 }).toEqual([{ cents: 450 }, { cents: 550 }])
})

it('refunds a transfer to a wallet that another partition does not have', async () => {
  expect(['ann', 'bob', 'eve', 'bank'].map((user) => partitionOfValue(user, 2))).toEqual([1, 0, 0, 1])
  expect((await post(node.url, 'money.send', '2', { to: 'eve', cents: 450 }, as('ann'))).body['result']).toEqual({ left: 0 })
  await expect.poll(() => left('ann'), { timeout: 20_000 }).toEqual({ cents: 450 })
  expect(await left('eve')).toEqual({ cents: 0 })
  expect(await post(node.url, 'money.refund', '3', { cents: 1 }, as('ann'))).toMatchObject({ status: 404 })
})

it.each(['', 'short'])('refuses to start with the secret %j, and explains how to generate a secret', async (secret) => {
  const words = ['start', wallet, '--port', '0', '--data', join(folder.path, 'unused')]
  const ended = await headrace(words, { environment: { SECRET: secret }, timeoutMs: 20_000 })
  expect(ended).toMatchObject({ code: 2, stderr: expect.stringContaining('openssl rand') })
})

it('refuses a caller with no token, with a forged token, or without permission', async () => {
  const pay = (headers: Record<string, string>): Promise<unknown> => post(node.url, 'money.pay-in', 'x', { to: 'eve', cents: 1 }, headers)
  expect(await pay({})).toMatchObject({ status: 401, body: { code: 'caller-unknown' } })
  expect(await pay({ authorization: `Bearer ${tokenFor('eve').replace('eve', 'bank')}` })).toMatchObject({ status: 401 })
  expect(await pay(as('eve'))).toMatchObject({ status: 403, body: { code: 'caller-refused' } })
})

it('accepts the same Authorization header from the command line', async () => {
  const header = ['--url', node.url, '--json', '-H', `Authorization: ${as('bank').authorization}`]
  const load = await headrace(['load', 'money.pay-in', '-n', '20', '--input', '{ to: "carl", cents: 1 }', ...header])
  expect(load).toMatchObject({ code: 0 })
  expect(await left('carl')).toEqual({ cents: 20 })
  expect(await headrace(['outcomes', 'get', 'money.pay-in', 'in-0', ...header])).toMatchObject({ code: 0 })
  expect(await headrace(['outcomes', 'get', 'money.pay-in', 'in-0', '--url', node.url, '--json'])).toMatchObject({ code: 1 })
})
