/** The page of one command: what became of it and why, its timeline, and its data. */
import type { CommandStory } from '../../../../link/history-contract.ts'
import { formatCount } from '../../../../std/text/format.ts'
import { Code } from '../../components/code.tsx'
import { useConfirmation } from '../../components/confirm.tsx'
import { Icon } from '../../components/icon.tsx'
import { Card, Facts, PageHeading, StatusBadge } from '../../components/layout.tsx'
import { Empty, Loaded, Notice } from '../../components/states.tsx'
import { get, parseOrUndefined } from '../../state/api.ts'
import { useResource } from '../../state/resource.ts'
import { linkTo } from '../../state/route.ts'
import { formatMs, formatRelative } from '../../format.ts'
import { ActionButtons } from '../attention/actions.tsx'
import { useListLink } from './filters.tsx'
import { FlowCard, FlowNotice } from './flow.tsx'
import { Timeline } from './timeline.tsx'

export function StoryPage({ commandRef, onRepair }: { readonly commandRef: string; onRepair(): void }) {
  const resource = useResource(commandRef, 3_000, () => get<CommandStory>('commands/story', { ref: commandRef }))
  const [listLink] = useListLink()
  const [ask, confirmation] = useConfirmation(() => {
    resource.reload()
    onRepair()
  })
  return (
    <>
      <a class="back" href={listLink}>
        <Icon name="back" /> Commands
      </a>
      {resource.error?.code === 'outcome-missing' ? (
        <Empty icon="search" title="This command is not stored">
          {resource.error.message}
        </Empty>
      ) : (
        <Loaded resource={resource}>
          {(story) => (
            <>
              <PageHeading
                title={
                  <>
                    {story.command} <StatusBadge status={story.status} />
                  </>
                }
                about={<span class="mono">{story.id}</span>}
                tools={story.deadLetter !== null && <ActionButtons kind="dead-letter" items={[deadLetterItem(story)]} ask={ask} />}
              />
              <Reason story={story} />
              <div class="columns wide-first">
                <div class="stack">
                  <Card title="Timeline">
                    <Timeline story={story} />
                  </Card>
                  {story.flow !== undefined && <FlowCard flow={story.flow} />}
                </div>
                <Details story={story} />
              </div>
            </>
          )}
        </Loaded>
      )}
      {confirmation}
    </>
  )
}

function deadLetterItem({ command, id, deadLetter }: CommandStory) {
  return { ref: deadLetter?.ref ?? '', name: command, id, actions: ['redrive', 'drop'] as const }
}

/** Says why a command has not committed, or which of its later steps has a problem. */
function Reason({ story: { status, code, outcome, deadLetter, blocked, attempts, flow } }: { readonly story: CommandStory }) {
  if (status === 'committed') return flow === undefined ? null : <FlowNotice flow={flow} />
  const { detail } = (parseOrUndefined(outcome ?? '') ?? {}) as { detail?: string }
  if (status === 'rejected')
    return (
      <Notice tone="warn">
        <strong>Rejected with {code}.</strong> {detail} Nothing was written.
      </Notice>
    )
  if (status === 'failed')
    return (
      <Notice tone="bad">
        <strong>Failed with {code}.</strong> {(deadLetter ?? attempts.at(-1))?.message}
        <p>
          {code?.startsWith('perform') ? 'Nothing was written, but the outside service may have acted.' : 'Nothing was written.'}{' '}
          {deadLetter === null ? 'Its dead letter has been dropped.' : 'Remove the cause, and then redrive the command.'}
          {deadLetter?.blocks === true && ' Until then, the later commands of its key wait.'}
        </p>
      </Notice>
    )
  return (
    <Notice tone="info">
      <strong>Waiting.</strong> {blocked === null && 'The command is accepted, and waits for its turn.'}
      {blocked?.retryAt === null && <a href={linkTo('attention')}>A dead letter blocks its key.</a>}
      {blocked?.retryAt != null &&
        `The first command of its key has failed, and is retried ${formatRelative(Math.max(blocked.retryAt, Date.now()))}.`}
    </Notice>
  )
}

function Details({ story: { key, tenant, position, ms, traceparent, input, caller, outcome } }: { readonly story: CommandStory }) {
  const documents = Object.entries({ Input: input, Caller: caller, Outcome: outcome })
  return (
    <Card title="Details">
      <div class="card-body">
        <Facts
          facts={[
            ['Key', key !== null && <a href={linkTo('commands', { key })}>{key}</a>],
            ['Tenant', tenant],
            ['Position', formatCount(position)],
            ['Latency', ms !== null && ms > 0 && formatMs(ms)],
            ['Trace', traceparent?.split('-')[1]],
          ]}
        />
        {input === null && (
          <p class="muted">The input is no longer known. Only the outcome is stored, and the owner remembers few inputs.</p>
        )}
        {documents.map(
          ([title, text]) =>
            text && (
              <div key={title}>
                <h3>{title}</h3>
                <Code label={`the ${title.toLowerCase()}`} text={text} isJson />
              </div>
            ),
        )}
      </div>
    </Card>
  )
}
