/** The tables of the overview. */
import type { QueryWatchers } from '../../../../edge/console/contract.ts'
import type { NodeStatus } from '../../../../link/contract.ts'
import type { Activity, QueryActivity } from '../../../../link/history-contract.ts'
import type { PartitionView } from '../../../../link/partition-contract.ts'
import { formatCount, formatElapsed } from '../../../../std/text/format.ts'
import { Badge, Card } from '../../components/layout.tsx'
import { Empty, Loaded } from '../../components/states.tsx'
import { get } from '../../state/api.ts'
import { useResource } from '../../state/resource.ts'
import { linkTo } from '../../state/route.ts'
import { formatMs, formatNumber, formatShare } from '../../format.ts'

function Share({ share }: { readonly share: number }) {
  return (
    <span class="share">
      <span class="bar">
        <i style={{ width: `${Math.min(1, share) * 100}%` }} />
      </span>
      {formatShare(share)}
    </span>
  )
}

export function OwnerTime({ commands, missingPartitions }: Pick<Activity, 'commands' | 'missingPartitions'>) {
  const about = missingPartitions
    ? 'The mean of all partitions. A slow handler delays every command of its partition.'
    : 'One owner runs all handlers, so a slow handler delays every command.'
  const hasPerform = commands.some(({ performMs }) => performMs !== null)
  return (
    <Card title="Where the time goes" about={about}>
      {commands.length === 0 ? (
        <Empty icon="pulse" title="No commands in the last minute">
          <a href={linkTo('api')}>Send a command</a>
        </Empty>
      ) : (
        <table>
          <thead>
            <tr>
              <th class="grows">Command</th>
              <th class="number">Owner's time</th>
              <th class="number">Handler</th>
              {hasPerform && <th class="number optional">Perform</th>}
              <th class="number optional">Latency p99</th>
              <th class="number optional">Per second</th>
            </tr>
          </thead>
          <tbody>
            {commands.map(({ command, share, handlerMs, performMs, p99Ms, perSecond }) => (
              <tr key={command}>
                <td class="grows mono">
                  <a href={linkTo('commands', { command })}>{command}</a>
                </td>
                <td class="number">
                  <Share share={share} />
                </td>
                <td class="number">{formatMs(handlerMs)}</td>
                {hasPerform && <td class="number optional">{formatMs(performMs)}</td>}
                <td class="number optional">{formatMs(p99Ms)}</td>
                <td class="number optional">{formatNumber(perSecond)}</td>
              </tr>
            ))}
          </tbody>
        </table>
      )}
    </Card>
  )
}

export function HotKeys({ keys }: { readonly keys: Activity['hotKeys'] }) {
  return (
    <Card title="Hottest keys" about="The most frequent keys of the latest commands.">
      {keys.length === 0 ? (
        <Empty icon="pulse" title="No key stands out" />
      ) : (
        <table>
          <thead>
            <tr>
              <th class="grows">Key</th>
              <th class="number">Share</th>
              <th class="number optional">Per second</th>
            </tr>
          </thead>
          <tbody>
            {keys.map(({ key, share, perSecond }) => (
              <tr key={key}>
                <td class="grows mono">
                  <a href={linkTo('commands', { key })} title={key}>
                    {key}
                  </a>
                </td>
                <td class="number">
                  <Share share={share} />
                </td>
                <td class="number optional">{formatNumber(perSecond)}</td>
              </tr>
            ))}
          </tbody>
        </table>
      )}
    </Card>
  )
}

export function Queries({ queries }: { readonly queries: readonly QueryActivity[] }) {
  if (queries.length === 0) return null
  return (
    <Card title="Queries">
      <table>
        <thead>
          <tr>
            <th class="grows">Query</th>
            <th class="number">Average</th>
            <th class="number">Slowest</th>
            <th class="number optional">Per second</th>
          </tr>
        </thead>
        <tbody>
          {queries.map(({ query, meanMs, maxMs, perSecond, failed }) => (
            <tr key={query}>
              <td class="grows mono">
                {query} {failed > 0 && <Badge tone="bad">{failed} failed</Badge>}
              </td>
              <td class="number">{formatMs(meanMs)}</td>
              <td class="number">{formatMs(maxMs)}</td>
              <td class="number optional">{formatNumber(perSecond)}</td>
            </tr>
          ))}
        </tbody>
      </table>
    </Card>
  )
}

export function Watchers() {
  const resource = useResource('watchers', 5_000, () => get<{ queries: QueryWatchers[] }>('watchers'))
  if (!resource.data?.queries.length) return null
  return (
    <Card title="Watchers on this node" about="The lag is the time from a commit until its result is sent.">
      <Loaded resource={resource}>
        {({ queries }) => (
          <table>
            <thead>
              <tr>
                <th class="grows">Query</th>
                <th class="number">Watchers</th>
                <th class="number">Longest lag</th>
              </tr>
            </thead>
            <tbody>
              {queries.map(({ query, watchers, lagMaxMs }) => (
                <tr key={query}>
                  <td class="grows mono">{query}</td>
                  <td class="number">{formatCount(watchers)}</td>
                  <td class="number">{formatMs(lagMaxMs || null)}</td>
                </tr>
              ))}
            </tbody>
          </table>
        )}
      </Loaded>
    </Card>
  )
}

const nodeTones = { ready: 'good', draining: 'warn', gone: 'bad' } as const

export function Nodes() {
  const resource = useResource('nodes', 5_000, () => get<{ nodes: NodeStatus[] }>('nodes'))
  return (
    <Card title="Nodes">
      <Loaded resource={resource}>
        {({ nodes }) => (
          <table>
            <thead>
              <tr>
                <th class="grows">Node</th>
                <th>State</th>
                <th>Role</th>
                <th class="optional">Version</th>
                <th class="optional">Address</th>
              </tr>
            </thead>
            <tbody>
              {nodes.map(({ name, state, owner, silentMs, version, url }) => (
                <tr key={name}>
                  <td class="grows mono">{name}</td>
                  <td>
                    <Badge tone={nodeTones[state]}>{state === 'gone' ? `gone for ${formatElapsed(silentMs)}` : state}</Badge>
                  </td>
                  <td>{state === 'gone' ? '–' : owner ? 'owner' : 'standby'}</td>
                  <td class="optional">{version}</td>
                  <td class="optional mono">{url ?? '–'}</td>
                </tr>
              ))}
            </tbody>
          </table>
        )}
      </Loaded>
    </Card>
  )
}

const partitionTones = { ready: 'good', waiting: 'warn', unavailable: 'bad' } as const

/** `missing` are the partitions that the charts leave out. The doctor's report above explains the problem of a partition. */
export function Partitions({ missing }: { readonly missing: readonly number[] }) {
  const resource = useResource('partitions', 2_000, () => get<{ partitions: PartitionView[] }>('partitions'))
  const note = missing.length === 0 ? '' : ` The charts leave out the partitions that do not respond: ${missing.join(', ')}.`
  return (
    <Card title="Partitions" about={`A skew of 1 is an even share of the load.${note}`}>
      <Loaded resource={resource}>
        {({ partitions }) => (
          <table>
            <thead>
              <tr>
                <th>No.</th>
                <th class="grows">Owner</th>
                <th>State</th>
                <th class="number optional">Backlog</th>
                <th class="number optional">Per second</th>
                <th class="number">Skew</th>
              </tr>
            </thead>
            <tbody>
              {partitions.map(({ partition, owner, state, backlog, perSecond, skew }) => (
                <tr key={partition}>
                  <td>{partition}</td>
                  <td class="grows mono">{owner ?? '–'}</td>
                  <td>
                    <Badge tone={partitionTones[state]}>{state}</Badge>
                  </td>
                  <td class="number optional">{formatCount(backlog)}</td>
                  <td class="number optional">{formatCount(perSecond)}</td>
                  <td class="number">{skew?.toFixed(2) ?? '–'}</td>
                </tr>
              ))}
            </tbody>
          </table>
        )}
      </Loaded>
    </Card>
  )
}
