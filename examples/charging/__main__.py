"""Creates the tables, or switches the model: `python -m charging tables`, `python -m charging switch 1 2`."""

import asyncio
import sys

from .billing import switch
from .models import bus, create_tables, engine


async def main(arguments: list[str]) -> None:
    match arguments:
        case ["tables"]:
            await create_tables()
        case ["switch", old, new]:
            async with bus:
                await switch(int(old), int(new))
        case _:
            sys.exit(__doc__)
    await engine.dispose()


asyncio.run(main(sys.argv[1:]))
