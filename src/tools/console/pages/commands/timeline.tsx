/** The timeline of one command: its cause, its attempts and its outcome. */
import type { ComponentChildren } from 'preact'
import type { CommandStory } from '../../../../link/history-contract.ts'
import { Icon, type IconName } from '../../components/icon.tsx'
import { statusTones } from '../../components/layout.tsx'
import type { Tone } from '../../components/states.tsx'
import { linkTo, linkToCommand } from '../../state/route.ts'
import { formatDay, formatExactClock, formatTime } from '../../format.ts'

interface Step {
  readonly at: number | null
  readonly tone: Tone
  readonly icon: IconName
  readonly title: ComponentChildren
  readonly note?: ComponentChildren
  /** A stack or a result. */
  readonly code?: string | undefined
}

export function Timeline({ story }: { readonly story: CommandStory }) {
  const steps = [...causeSteps(story), ...attemptSteps(story), ...performedSteps(story), outcomeStep(story)]
  return (
    <ol class="timeline">
      {steps.map(({ at, tone, icon, title, note, code }, index) => (
        <li key={index}>
          <span class={`mark ${tone}`}>
            <Icon name={icon} />
          </span>
          <div>
            <strong>{title}</strong>
            {note && <p>{note}</p>}
            {code && <pre>{code}</pre>}
          </div>
          {at !== null && <time>{formatDay(at) === 'Today' ? formatExactClock(at) : formatTime(at)}</time>}
        </li>
      ))}
    </ol>
  )
}

function causeSteps({ cause, acceptedAt, tenant }: CommandStory): Step[] {
  if (cause === null) return [{ at: null, tone: 'plain', icon: 'clock', title: 'Sent by the app itself' }]
  if (cause.kind === 'caller') return [{ at: acceptedAt, tone: 'plain', icon: 'forward', title: 'Accepted from a caller' }]
  const step = { at: cause.dueAt, tone: 'plain', icon: 'clock' } as const
  if (cause.kind === 'schedule')
    return [
      {
        ...step,
        title: (
          <>
            Due by the schedule <a href={linkTo('scheduled')}>{cause.schedule}</a>
          </>
        ),
      },
    ]
  // A sender in another partition has no ref, but the search looks in all partitions.
  const link = cause.ref === null ? linkTo('commands', { command: cause.command, tenant, id: cause.id }) : linkToCommand(cause.ref)
  const sender = <a href={link}>{cause.command}</a>
  return [{ ...step, title: <>Due as a follow-up of {sender}</>, note: cause.id }]
}

function attemptSteps({ attempts, status, at: endedAt }: CommandStory): Step[] {
  return attempts.map(({ at, step, attempt, code, message, origin }, index) => {
    const isRepeated = attempts[index - 1]?.code === code && attempts[index - 1]?.message === message
    return {
      // The last attempt is recorded after the commit of its dead letter.
      at: status === 'failed' ? Math.min(at, endedAt) : at,
      tone: 'warn',
      icon: 'retry',
      title: step === 'perform' ? `Call ${attempt} of perform failed` : `Attempt ${attempt} failed`,
      ...(isRepeated ? { note: 'The same error.' } : { note: message, code: origin ?? undefined }),
    }
  })
}

function performedSteps({ performed }: CommandStory): Step[] {
  return performed == null ? [] : [{ at: null, tone: 'plain', icon: 'check', title: 'perform returned', code: performed }]
}

function outcomeStep({ status, at, code, deadLetter, attempts: failed }: CommandStory): Step {
  const tone = statusTones[status]
  if (status === 'waiting') return { at: null, tone, icon: 'clock', title: 'Waiting' }
  if (status === 'committed') return { at, tone, icon: 'check', title: 'Committed' }
  if (status === 'rejected') return { at, tone, icon: 'minus', title: `Rejected with ${code}` }
  const attempts = deadLetter === null || deadLetter.attempts < 2 ? '' : ` after ${deadLetter.attempts} attempts`
  // The steps of the failed attempts have the stack too, but a restart loses those steps.
  return { at, tone, icon: 'cross', title: `Became a dead letter${attempts}`, code: failed.length === 0 ? deadLetter?.stack : undefined }
}
