/** The buttons that repair one item or many. */
import type { AttentionAction, AttentionItem, AttentionKind, AttentionResult } from '../../../../std/attention-contract.ts'
import { pluralize } from '../../../../std/text/format.ts'
import type { Confirmation, Report } from '../../components/confirm.tsx'
import { post } from '../../state/api.ts'
import { actions, kinds } from './kinds.ts'

type Item = Pick<AttentionItem, 'ref' | 'name' | 'id' | 'actions'>

interface ActionButtonsProps {
  readonly kind: AttentionKind
  readonly items: readonly Item[]
  /** If true, each button says to how many of the items it applies. */
  readonly isSelection?: boolean
  ask(confirmation: Confirmation): void
}

export function ActionButtons({ kind, items, isSelection = false, ask }: ActionButtonsProps) {
  return (
    <div class="actions">
      {[...new Set(items.flatMap((item) => item.actions))].map((action) => {
        const chosen = items.filter((item) => item.actions.includes(action))
        return (
          <button key={action} type="button" class="button" onClick={() => ask(confirmationOf(kind, action, chosen))}>
            {actions[action].label}
            {isSelection && ` ${chosen.length} selected`}
          </button>
        )
      })}
    </div>
  )
}

function confirmationOf(kind: AttentionKind, action: AttentionAction, items: readonly Item[]): Confirmation {
  const { singular, consequences } = kinds[kind]
  const { label } = actions[action]
  return {
    question: `${label} ${items.length === 1 ? `this ${singular}` : pluralize(items.length, singular)}?`,
    consequence: consequences[action] ?? '',
    subjects: items.map(({ name, id }) => `${name} ${id}`),
    label,
    isDestructive: action !== 'redrive',
    run: async () => {
      const { results } = await post<{ results: AttentionResult[] }>('attention', { kind, action, refs: items.map(({ ref }) => ref) })
      return reportOf(singular, action, results)
    },
  }
}

function reportOf(noun: string, action: AttentionAction, results: readonly AttentionResult[]): Report {
  const countOf = (wanted: AttentionResult['end']): number => results.filter(({ end }) => end === wanted).length
  const [done, gone, failed] = [countOf('done'), countOf('gone'), countOf('failed')]
  const sentences = [
    done > 0 && `${actions[action].done} ${pluralize(done, noun)}.`,
    done > 0 && action === 'redrive' && 'Whatever fails again comes back.',
    gone > 0 && `Skipped ${pluralize(gone, noun)} that had changed since the page listed ${gone === 1 ? 'it' : 'them'}.`,
    failed > 0 && `Could not ${action} ${pluralize(failed, noun)}.`,
    ...[...new Set(results.map(({ message }) => message))].filter(Boolean).slice(0, 3),
  ]
  return {
    tone: failed > 0 ? 'bad' : gone > 0 ? 'warn' : action === 'redrive' ? 'info' : 'good',
    text: sentences.filter(Boolean).join(' '),
  }
}
