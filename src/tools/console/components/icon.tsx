/** The icons, as strokes on a grid of 24 by 24. An icon is decoration: the text next to it carries the meaning. */
const circle = 'M3 12a9 9 0 1 0 18 0a9 9 0 1 0-18 0'

const paths = {
  alert: 'M12 4 2.5 20h19zM12 10v4.5M12 17.2v.1',
  back: 'M19 12H5m6-6-6 6 6 6',
  check: 'm5 12.5 4.5 4.5L19 7.5',
  clock: `${circle}M12 7v5l3 2`,
  code: 'm8 7-5 5 5 5m8-10 5 5-5 5M13.5 5l-3 14',
  copy: 'M9 9h11v11H9zM5 15H4V4h11v1',
  cross: 'm7 7 10 10M17 7 7 17',
  exit: 'M10 4H5v16h5m5-12 4 4-4 4m4-4H9',
  forward: 'M5 12h14m-6-6 6 6-6 6',
  info: `${circle}M12 11v5M12 8v.1`,
  list: 'M9 6h11M9 12h11M9 18h11M4 6h.5M4 12h.5M4 18h.5',
  minus: 'M6 12h12',
  pause: 'M9 6v12M15 6v12',
  play: 'M8 5v14l11-7z',
  pulse: 'M3 12h4l3-7 4 14 3-7h4',
  retry: 'M20 5v5h-5M19.5 10A8 8 0 1 0 20 14',
  search: 'M4 11a7 7 0 1 0 14 0a7 7 0 1 0-14 0M16 16l4.5 4.5',
  theme: `${circle}M12 3v18M12 8l3.5-3.5M12 13l6.5-6.5M12 18l8.5-8.5`,
}

export type IconName = keyof typeof paths

export function Icon({ name }: { readonly name: IconName }) {
  return (
    <svg class="icon" viewBox="0 0 24 24" aria-hidden="true">
      <path d={paths[name]} />
    </svg>
  )
}
