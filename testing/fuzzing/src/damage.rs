//! Damage: changes of valid input that decoders are known to stumble over. The same seed gives the same ones.

/// Numbers that lengths and counts are replaced with.
const NUMBERS: [u64; 7] = [0, 1, 1 << 31, (1 << 32) - 1, 1 << 63, u64::MAX - 7, u64::MAX];

/// Damages input again and again.
#[derive(Debug)]
pub struct Damage {
    random: u64,
}

impl Damage {
    /// `seed`: not 0.
    pub fn new(seed: u64) -> Self {
        Damage { random: seed }
    }

    /// The input with one to three changes, or other bytes in its place.
    pub fn damaged(&mut self, input: &[u8]) -> Vec<u8> {
        if self.below(20) == 0 {
            return (0..self.below(100)).map(|_| self.byte()).collect();
        }
        let mut damaged = input.to_vec();
        for _ in 0..=self.below(3) {
            self.change(&mut damaged);
        }
        damaged
    }

    fn change(&mut self, input: &mut Vec<u8>) {
        let (one, other) = (self.below(input.len() + 1), self.below(input.len() + 1));
        let part = one.min(other)..one.max(other);
        match self.below(6) {
            0 => input.truncate(one),
            1 => drop(input.drain(part)),
            2 => {
                let part = input[part].to_vec();
                input.splice(one..one, part);
            }
            3 => {
                let number = self.number();
                let end = input.len().min(one + number.len());
                input.splice(one..end, number);
            }
            4 if one < input.len() => input[one] = self.byte(),
            _ if one < input.len() => input[one] ^= 1 << self.below(8),
            _ => input.push(self.byte()),
        }
    }

    /// One of the numbers, as some format writes it.
    fn number(&mut self) -> Vec<u8> {
        let number = NUMBERS[self.below(NUMBERS.len())];
        let [.., a, b, c, d] = number.to_be_bytes();
        match self.below(6) {
            0 => number.to_be_bytes().to_vec(),
            1 => number.to_le_bytes().to_vec(),
            2 => vec![a, b, c, d],
            3 => vec![d, c, b, a],
            4 => number.to_string().into_bytes(),
            _ => {
                let mut varint = Vec::new();
                prost::encoding::encode_varint(number, &mut varint);
                varint
            }
        }
    }

    fn byte(&mut self) -> u8 {
        self.next().to_le_bytes()[3]
    }

    fn below(&mut self, end: usize) -> usize {
        usize::try_from(self.next() >> 32).map_or(0, |random| random % end)
    }

    /// Marsaglia's xorshift.
    fn next(&mut self) -> u64 {
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        self.random
    }
}
