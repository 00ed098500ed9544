/** The checks of `headrace doctor` for the machine: the Node.js version, SQLite, the limits on connections, memory and the clock. */
import { availableParallelism } from 'node:os'
import { isSupportedNode, nodeVersionMin } from '../../../std/os/node-version.ts'
import { formatBytes, formatCount } from '../../../std/text/format.ts'
import { memoryBytes } from '../../../std/os/machine.ts'
import { listenBacklog, reservedFiles } from '../../../std/os/socket-limits.ts'
import { type Finding, finding } from '../../../link/doctor-report-contract.ts'

interface ConnectionLimits {
  readonly connectionsMax: number
  readonly watchersMax: number
}

export function checkNode(version: string = process.versions.node): Finding {
  if (!isSupportedNode(version)) return finding('node', 'error', `Node ${version}`, `Install Node ${nodeVersionMin} or newer.`)
  return finding('node', 'ok', `Node ${version}`)
}

export const checkSqlite = (): Finding => finding('sqlite', 'ok', `SQLite ${process.versions['sqlite']}`)

const openFilesMin = 1_024

/** Each connection takes one file descriptor. */
export function checkOpenFiles(files: number | null, { connectionsMax, watchersMax }: ConnectionLimits): Finding {
  if (files === null) return finding('open-files', 'info', 'this system does not report its limit')
  const found = files === Number.POSITIVE_INFINITY ? 'unlimited' : `${formatCount(files)} allowed`
  const needed = connectionsMax + watchersMax + reservedFiles
  if (files > needed) return finding('open-files', 'ok', found)
  // The margin is for the connections that get a refusal.
  const advised = 2 ** Math.ceil(Math.log2(needed * 1.25))
  return finding(
    'open-files',
    files < openFilesMin ? 'error' : 'warn',
    `${found}, but connectionsMax is ${formatCount(connectionsMax)} and watchersMax is ${formatCount(watchersMax)}`,
    `Connections beyond the limit on files are closed without a response. Run ulimit -n ${advised} before you start the node, or set LimitNOFILE=${advised} in the systemd unit.`,
  )
}

/** The default of Linux since 5.4. */
const backlogMin = 4_096

export function checkBacklog(backlog: number | null, { connectionsMax }: ConnectionLimits): Finding {
  if (backlog === null) return finding('listen-backlog', 'info', 'this system does not report its limit')
  const found = `${formatCount(backlog)} connections may wait to be accepted`
  if (backlog >= Math.min(connectionsMax, listenBacklog)) return finding('listen-backlog', 'ok', found)
  return finding(
    'listen-backlog',
    backlog < backlogMin ? 'warn' : 'info',
    `${found}, but connectionsMax is ${formatCount(connectionsMax)}`,
    `If more callers connect at once, some lose a second or more. Run sysctl -w net.core.somaxconn=${listenBacklog} before you start the node.`,
  )
}

const memoryBytesMin = 512 * 1024 ** 2

/** The node's limits bound how much memory it uses. A control group may allow less memory than the machine has. */
export function checkMemory(total: number = memoryBytes(), cores: number = availableParallelism()): Finding {
  const found = `${formatBytes(total)} of memory, ${formatCount(cores)} ${cores === 1 ? 'core' : 'cores'}`
  if (total < memoryBytesMin)
    return finding('memory', 'warn', found, 'Lower memoryBytesMax, inFlightMax and outcomesMax, or give the node 512 MiB.')
  return finding('memory', 'ok', found)
}

/** The wall clock and the monotonic clock, read at the same moment, in milliseconds. */
export interface ClockReading {
  readonly wall: number
  readonly monotonic: number
}

export function readClock(): ClockReading {
  return { wall: Date.now(), monotonic: performance.now() }
}

/** No version of Headrace is older than this date, so a clock that shows an earlier date is wrong. */
const wallClockMin = Date.UTC(2025, 0, 1)
const driftMsMax = 100

/**
 * Checks that the wall clock is roughly correct and does not jump, because the retention and expiry of outcomes depend
 * on it. `newestFile` is the time of the last write to the data directory, which must be in the past.
 */
export function checkClock(before: ClockReading, after: ClockReading, newestFile: number | null): Finding {
  const text = new Date(after.wall).toISOString()
  const drift = Math.round(after.wall - before.wall - (after.monotonic - before.monotonic))
  if (after.wall < wallClockMin)
    return finding(
      'clock',
      'error',
      `${text}, which is in the past`,
      'Set the clock, and synchronize it with NTP (timedatectl set-ntp true).',
    )
  if (newestFile !== null && newestFile > after.wall + 60_000)
    return finding(
      'clock',
      'warn',
      `${text}; the data was written at ${new Date(newestFile).toISOString()}`,
      'The clock was set back after that write, so outcomes are retained that much longer. Synchronize the clock with NTP.',
    )
  if (Math.abs(drift) > driftMsMax)
    return finding(
      'clock',
      'warn',
      `${text}; it jumped by ${formatCount(drift)} ms just now`,
      'Something sets the clock in steps; let NTP slew it.',
    )
  return finding('clock', 'ok', text)
}
