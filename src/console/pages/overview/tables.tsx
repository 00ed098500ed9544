/** The tables of the overview. */
import type { NodeStatus } from '../../../link/contract.ts'
import type { Activity, QueryActivity } from '../../../link/history-contract.ts'
import { formatElapsed } from '../../../std/text/format.ts'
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

export function OwnerTime({ commands }: Pick<Activity, 'commands'>) {
  const hasPerform = commands.some(({ performMs }) => performMs !== null)
  return (
    <Card title="Where the time goes" about="One owner runs all handlers, so a slow handler delays every command.">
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
