/**
 * The child process of the transaction crash tests. Depending on its first argument, it either makes transfers or runs
 * recovery. It uses the compiled build, and is killed at the crash point that `HEADRACE_CRASH_POINT` names.
 */
import { etcdDecisions } from 'headrace/etcd'
import { mysql } from 'headrace/mysql'
import { postgres } from 'headrace/postgres'
import { sqlite } from 'headrace/sqlite'
import { createCoordinator } from 'headrace/transaction'

const { mode, databases, home, transfers = 0, from = 0, limits = {}, faulty, etcdUrl } = JSON.parse(process.argv[2])
const engines = { postgres, mysql, sqlite }
const handles = databases.map(({ name, engine, url }) => engines[engine](name, engine === 'sqlite' ? { file: url } : { url }))
const logs = etcdUrl === undefined ? [] : [etcdDecisions(home, { url: etcdUrl, timeoutMs: 20_000 })]
const coordinator = await createCoordinator({
  deployment: 'crash',
  node: mode,
  databases: handles,
  logs,
  recovery: false,
  graceMs: 0,
  forgetEveryMs: 1,
  ...(home === undefined ? {} : { home }),
  ...limits,
})
const report = (line) => process.stdout.write(`${JSON.stringify(line)}\n`)

if (mode === 'work') {
  const names = databases.map(({ name }) => name).filter((name) => name !== home)
  for (let number = from; number < from + transfers; number += 1) {
    const id = `t${number}`
    report({ begun: id })
    const transfer = async (tx) => {
      await Promise.all(
        names.map(async (name, index) => {
          const amount = index === 0 ? -(names.length - 1) : 1
          await tx.database(name).addMany('account', 'name', [{ name: 'x', balance: amount }])
          await tx.database(name).insertMany('entry', [{ id, amount }])
        }),
      )
    }
    try {
      await coordinator.transaction({ databases: names, retriesMax: 0 }, transfer)
      report({ done: id })
    } catch (error) {
      report({ failed: id, code: error.code ?? String(error) })
      if (faulty !== true) throw error
    }
  }
  // When the test injects disk faults, exit without closing. The writes of a graceful shutdown are not part of the test.
  if (faulty === true) process.exit(0)
} else {
  for (let pass = 0; pass < 3; pass += 1) report({ report: await coordinator.recover() })
}
await coordinator.close()
for (const log of logs) await log.close()
