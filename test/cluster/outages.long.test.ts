/** Three nodes with two databases, while the servers end their connections, and while the second server is down. */
import { describe, expect, it } from 'vitest'
import { skipSuffix } from '../crash/disk.ts'
import { readServer, serversMissing } from '../crash/servers.ts'
import { onFinished, poll } from '../support/concurrent.ts'
import { pause } from './callers.ts'
import { type Group, type GroupNode, groupForTest } from './group.ts'
import { atMoment } from './moments.ts'

const endEveryMs = 200

/** Makes a server end all sessions of its clients. Returns the number of these sessions. */
async function endSessions(url: string): Promise<number> {
  if (url.startsWith('postgres:')) {
    const sql = `select pg_terminate_backend(pid) from pg_stat_activity where backend_type = 'client backend' and pid <> pg_backend_pid()`
    return (await readServer(url, sql)).length
  }
  const sql = `select id from information_schema.processlist where user = 'root' and id <> connection_id()`
  const sessions = await readServer<{ id: number }>(url, sql)
  // A session may have ended by itself since it was listed.
  await Promise.allSettled(sessions.map(({ id }) => readServer(url, `kill connection ${id}`)))
  return sessions.length
}

/** Returns the status and the body of a node's readiness check. */
async function readiness({ node }: GroupNode): Promise<string> {
  const response = await fetch(`${node.url}/readyz`).catch(() => null)
  return `${response?.status} ${await response?.text().catch(() => '')}`
}

/** Returns the nodes that report the outcome of a `both.add` command, either at the outcome's URL or when the command is resent. */
async function nodesReporting(nodes: readonly GroupNode[], key: string, id: string): Promise<string[]> {
  const headers = { 'content-type': 'application/json', 'idempotency-key': id }
  const isReported = async (url: string, options: RequestInit = {}): Promise<boolean> => {
    const response = await fetch(url, { ...options, signal: AbortSignal.timeout(500) }).catch(() => null)
    await response?.body?.cancel()
    return response?.status === 200
  }
  const reports = nodes.map(async ({ name, node: { url } }) => {
    const found = await Promise.all([
      isReported(`${url}/outcomes/both.add/${id}`),
      isReported(`${url}/commands/both.add`, { method: 'POST', headers, body: JSON.stringify({ name: key }) }),
    ])
    return found.includes(true) ? [name] : []
  })
  return (await Promise.all(reports)).flat()
}

/** Polls the readiness of all nodes until the test ends, and collects the responses that blame the ledger. */
function watchReadiness(group: Group): ReadonlySet<string> {
  const blaming = new Set<string>()
  let isOver = false
  const watching = (async () => {
    for (; !isOver; await pause(100))
      for (const each of await Promise.all(group.members.map(readiness))) if (/^503.*ledger/.test(each)) blaming.add(each)
  })()
  onFinished(() => {
    isOver = true
    return watching
  })
  return blaming
}

describe.skipIf(serversMissing !== null)(`three nodes with two databases${skipSuffix(serversMissing)}`, () => {
  it('leave nothing in doubt and equal sums when both servers end all connections every 200 ms', async () => {
    const group = await groupForTest({ ledger: 'mariadb' })
    const seconds = 10
    const ended: number[] = []
    const keepEnding = async (url: string): Promise<void> => {
      let sessions = 0
      for (const until = performance.now() + seconds * 1_000; performance.now() < until;)
        sessions += (await Promise.all([endSessions(url), pause(endEveryMs)]))[0]
      ended.push(sessions)
    }
    await group.write(() => Promise.all([keepEnding(group.server.url), keepEnding(group.ledgerServer.url)]))
    expect(await group.faults()).toEqual([])
    expect(Math.min(...ended)).toBeGreaterThan(0)
  })

  it.concurrent('hand over within seconds each time, when one owner after another loses the ledger', { timeout: 400_000 }, async () => {
    const group = await groupForTest({ ledger: 'postgres', environments: [{}, {}] })
    // If each handover made a node back off, the pauses would add up to more than the timeout of this test.
    for (let turn = 0; turn < 16; turn++) {
      await group.callers.add('both-0')
      const owner = await group.owner()
      owner.ledger.cut()
      await group.callers.add('both-0')
      owner.ledger.heal()
    }
    expect(await group.faults()).toEqual([])
  })

  it.concurrent('go on without MariaDB through a kill, a restart and a drain, and hide an outcome until MariaDB shows it', async () => {
    const group = await groupForTest({ ledger: 'mariadb' })
    const { callers } = group
    const [key, id] = ['both-0', 'decided']
    await callers.visit(key)
    const reached = atMoment(group, { step: 'phase 2', side: 'before' }, (hit) => hit.hold())
    const decided = callers.add(key, { id }).then(() => group.countInLedger(key))
    // If the test fails before it awaits the command, the end of the test rejects the command.
    decided.catch(() => {})
    const { member: first } = await reached
    await group.ledgerServer.kill()
    first.ledger.heal()

    const blaming = watchReadiness(group)
    const expectToGoOn = async (nodes: readonly GroupNode[]): Promise<void> => {
      await callers.visit('counter-0', nodes)
      for (const node of nodes) await poll(() => readiness(node)).toMatch(/^200/)
      expect(await nodesReporting(nodes, key, id)).toEqual([])
    }
    await group.write(
      async () => {
        // Let the outage last longer than a node waits before it reports a problem, or asks for a handover.
        await pause(5_000)
        await expectToGoOn(group.members)
        expect(callers.failures.filter((each) => /\/counter\./.test(each))).toEqual([])

        const killed = await group.owner()
        group.signal(killed, 'SIGKILL')
        await killed.node.ended
        await expectToGoOn(group.without(killed))
        await group.restart(killed)
        await expectToGoOn(group.members)

        const drained = await group.owner()
        await group.drain(drained.name, true)
        await poll(() => group.ownerInHome()).not.toBe(drained.name)
        await expectToGoOn(group.without(drained))
        await group.drain(drained.name, false)
        await expectToGoOn(group.members)
      },
      { callers: 4, families: ['counter'] },
    )
    expect([...blaming]).toEqual([])
    expect(callers.results.has(id)).toBe(false)

    await group.ledgerServer.restart()
    expect(await decided).toBe(callers.results.get(id)?.n)
    await poll(() => nodesReporting(group.members, key, id)).toHaveLength(3)
    await callers.visit(key)
    expect(await group.faults()).toEqual([])
  })
})
