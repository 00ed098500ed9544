import os from 'node:os'
import { describe, expect, it, onTestFinished, vi } from 'vitest'
import { serverMissing } from '../../test/support/dev-servers/servers.ts'
import type { App } from '../entries/index.ts'
import { bank, bankDatabase, start } from '../../test/support/partitions/bank.ts'
import { defaultLinkHost } from './link-host.ts'
import { connectClient, countingApp, createDatabase, nodes, startApp } from '../../test/support/cluster/harness.ts'

/** Stands for the address of the machine. Linux routes all of 127.0.0.0/8 to itself, so the tests open no port to the network. */
const machine = '127.0.0.2'
const everywhere = 'http://0.0.0.0:8080'
const missing = serverMissing('postgres') ?? (process.platform === 'linux' ? null : 'skipped: needs Linux')

function stubInterfaces(): void {
  const at = (address: string, internal = false) => [{ address, internal, family: address.includes(':') ? 'IPv6' : 'IPv4' }]
  const interfaces = { lo: at('127.0.0.1', true), eth0: at('169.254.172.2'), eth1: at('fd00::2'), eth2: at(machine) }
  const spy = vi.spyOn(os, 'networkInterfaces').mockReturnValue(interfaces as never)
  onTestFinished(() => spy.mockRestore())
}

it.each([
  ['10.0.0.5', everywhere, '10.0.0.5'],
  ['127.0.0.1', everywhere, machine],
  ['::1', 'http://[fd00::7]:8080/shop', 'fd00::7'],
  ['127.0.0.1', 'http://[::1]:8080', '127.0.0.1'],
  ['127.0.0.1', null, '127.0.0.1'],
])('a node that connects from %s and serves %s chooses %s', (towardsHome, url, host) => {
  stubInterfaces()
  expect(defaultLinkHost(towardsHome, url === null ? null : [url])).toBe(host)
})

describe.skipIf(missing !== null)(`a node that reaches home through loopback${missing === null ? '' : ` (${missing})`}`, () => {
  const polling = { timeout: 20_000 }
  const urlOf = async (app: App, name: string) => (await nodes(app)).find((node) => node.name === name)?.url

  /** Returns the hosts that the nodes and their partitions advertise. */
  async function hostReader(url: string): Promise<() => Promise<string[]>> {
    const client = await connectClient(url)
    return async () => {
      const { rows } = await client.query('select about::text from headrace.headrace_node')
      return [...new Set(rows.flatMap(({ about }) => [...about.matchAll(/"host": ?"([^"]*)"/g)].map(([, host]) => host)))]
    }
  }

  it('advertises the address of its machine once it serves the network, and other nodes forward to it', async () => {
    stubInterfaces()
    const url = await createDatabase()
    const hosts = await hostReader(url)
    const { app } = await startApp(countingApp(url, { nodeName: 'owner' }))
    expect(await hosts()).toEqual(['127.0.0.1'])
    await app.link.operations.reached(everywhere)
    await expect.poll(hosts, polling).toEqual([machine])
    await expect.poll(() => urlOf(app, 'owner'), polling).toBe(`http://${machine}:8080`)
    const other = await startApp(countingApp(url, { nodeName: 'other' }))
    expect(await other.app.submit(other.add, { id: 'a' })).toMatchObject({ status: 'committed' })
  })

  it('keeps its linkHost', async () => {
    stubInterfaces()
    const { app } = await startApp(countingApp(await createDatabase(), { nodeName: 'owner', linkHost: '127.0.0.1' }))
    await app.link.operations.reached(everywhere)
    await expect.poll(() => urlOf(app, 'owner'), polling).toBe('http://127.0.0.1:8080')
  })

  it('advertises that address for each partition', async () => {
    stubInterfaces()
    const url = await bankDatabase()
    const { app } = await start(bank(url, { partitions: 2, nodeName: 'first' }))
    await app.link.operations.reached(everywhere)
    await expect.poll(await hostReader(url), polling).toEqual([machine])
  })
})
